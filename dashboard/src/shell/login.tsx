import { useSignal } from "@preact/signals";
import { token, type CallError } from "../api/client";
import { refreshAll } from "../api/live";
import { ErrorBox } from "../ui/layout";
import { Logo } from "./sidebar";

const UNENCRYPTED = new Error("This token is for encrypted calls only, so the page didn't send it. Open the page with https://.");

/** Asks for an access token. `error` is the server's answer to the last one. */
export function Login({ error }: { error: CallError }) {
  const isHeldBack = useSignal(false);
  const submit = async (event: Event & { currentTarget: HTMLFormElement }) => {
    event.preventDefault();
    const given = (new FormData(event.currentTarget).get("token") as string).trim();
    // The page may have been loaded before the cluster was closed, or through a proxy without TLS.
    isHeldBack.value = given.startsWith("q1_") && location.protocol !== "https:";
    if (isHeldBack.value) return;
    token.value = given;
    await refreshAll();
  };
  return (
    <main class="login">
      <form onSubmit={submit}>
        <Logo />
        <h1>Sign in to Quorate</h1>
        <p class="soft">
          This server requires an access token. <code>queue token create NAME --scope read</code> makes one. This tab keeps the token until
          you close it.
        </p>
        <label>
          Access token <input type="password" name="token" autocomplete="current-password" pattern="\s*[!-~]+\s*" required autofocus />
        </label>
        {isHeldBack.value ? <ErrorBox error={UNENCRYPTED} /> : (token.value || error.code === "forbidden") && <ErrorBox error={error} />}
        <button class="button primary">Sign in</button>
      </form>
    </main>
  );
}
