// Saves an answer as a file. A plain link can't do that, because it sends neither the access token nor the key.
import { notify } from "../actions/action";

/** Saves the answer under this name, or shows why the call failed. */
export async function download(name: string, answer: Promise<Response>) {
  try {
    const url = URL.createObjectURL(await (await answer).blob());
    Object.assign(document.createElement("a"), { href: url, download: name }).click();
    setTimeout(() => URL.revokeObjectURL(url), 60_000);
  } catch (error) {
    notify({ text: (error as Error).message, isError: true });
  }
}
