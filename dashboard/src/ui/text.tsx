// Small pieces of text: times, commands, and messages of the server.
import { useSignal } from "@preact/signals";
import type { Reason } from "../api/types.gen";
import { capitalize, fromNow, fullTime, shorten, shortKey, time } from "../text/format";
import { Icon } from "./icon";

/** Shows how long ago something was, or its time of day. The tooltip has the full time. */
export function Time({ at, as = "relative" }: { at: number | undefined; as?: "relative" | "minutes" | "seconds" }) {
  if (at === undefined) return <>–</>;
  return (
    <time dateTime={new Date(at).toJSON()} title={fullTime(at)}>
      {as === "relative" ? fromNow(at) : time(at, as)}
    </time>
  );
}

export async function copyText(text: string) {
  if (isSecureContext) return navigator.clipboard.writeText(text);
  // Pages served over plain HTTP have no `navigator.clipboard`.
  const area = Object.assign(document.createElement("textarea"), { value: text });
  (document.querySelector("dialog[open]") ?? document.body).append(area);
  area.select();
  document.execCommand("copy");
  area.remove();
}

/** `text` may be a function, if making the text takes long. */
export function CopyButton({ text, label }: { text: string | (() => string); label: string }) {
  const isCopied = useSignal(false);
  const copy = async () => {
    await copyText(typeof text === "string" ? text : text());
    isCopied.value = true;
    setTimeout(() => (isCopied.value = false), 1_500);
  };
  return (
    <button type="button" class="icon-button" aria-label={isCopied.value ? "Copied" : label} title={label} onClick={copy}>
      <Icon name={isCopied.value ? "done" : "copy"} />
    </button>
  );
}

/** A command can hold a whole payload. Its button copies all of it. */
const COMMAND_CHARACTERS_MAX = 4_000;

export function Command({ text }: { text: string }) {
  return text ? (
    <div class="command">
      <code>
        {shorten(text, COMMAND_CHARACTERS_MAX)
          .split(/( +)/)
          .map((part, index) =>
            part.startsWith("-") ? (
              <span key={index} class="word">
                {part}
              </span>
            ) : (
              part
            ),
          )}
      </code>
      <CopyButton text={text} label="Copy the command" />
    </div>
  ) : null;
}

/** A share, group or tag value, which is any text of up to 4096 bytes. The tooltip has all of it. */
export const LongKey = ({ text }: { text: string }) => <bdi title={text}>{shortKey(text)}</bdi>;

/** A message of the server, which has commands between backticks. */
export function Message({ text }: { text: string }) {
  return <>{text.split("`").map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part))}</>;
}

/** A reason may name a key of 4096 bytes. A sentence loses its middle, but a command its end, so that no quoted text becomes unquoted. */
const shortReason = (text: string) =>
  text
    .split("`")
    .map((part, index) => (index % 2 ? shorten(part, 300) : part.replace(/^(.{80}).{300,}(.{120})$/su, "$1…$2")))
    .join("`");

/** The server's reasons why a job is waiting. */
export const Reasons = ({ reasons }: { reasons: Reason[] }) => (
  <Message text={`${capitalize(reasons.map(({ text }) => shortReason(text)).join("; "))}.`} />
);
