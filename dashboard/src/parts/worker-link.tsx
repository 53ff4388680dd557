// A worker's name. It links to the worker's page if the token can use that.
import { isInReach } from "../api/status";
import { href } from "../router";

export function WorkerLink({ name = "", link, text = name }: { name?: string; link?: "link" | "soft"; text?: string }) {
  if (!isInReach("GET /workers/{node_id}")) return <span class={link === "soft" ? link : undefined}>{text}</span>;
  return (
    <a class={link} href={href("workers", name)}>
      {text}
    </a>
  );
}
