import { token, type CallError } from "../api/client";
import { refreshAll } from "../api/live";
import { ErrorBox } from "../ui/layout";
import { Logo } from "./sidebar";

/** Asks for an access token. `error` is the server's answer to the last one. */
export function Login({ error }: { error: CallError }) {
  const submit = async (event: Event & { currentTarget: HTMLFormElement }) => {
    event.preventDefault();
    token.value = (new FormData(event.currentTarget).get("token") as string).trim();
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
        {token.value && <ErrorBox error={error} />}
        <button class="button primary">Sign in</button>
      </form>
    </main>
  );
}
