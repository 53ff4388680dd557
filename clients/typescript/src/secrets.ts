// Keeps access tokens and keys out of messages.

/** The tokens of clusters. The first group isn't secret. */
const TOKENS = /(q0_|q1_[a-z2-7]{52}_)[0-9a-z]{16,}/g;
/** Servers accept no shorter token, and a shorter one may be a common word. */
const TOKEN_MIN = 16;

/** Returns the text without this token, and without any token of a cluster. */
export function masked(text: string, accessToken: string | undefined): string {
  const secret = accessToken?.replace(TOKENS, (token, start: string) => token.slice(start.length)) ?? "";
  return (secret.length < TOKEN_MIN ? text : text.replaceAll(secret, "***")).replace(TOKENS, "$1***");
}

/** Whether a setting has a token, a cluster key or a private key where a name belongs. */
export function hasSecret(setting: string): boolean {
  return setting.search(TOKENS) >= 0 || /^\s*[0-9a-f]{64}\s*$|PRIVATE KEY/m.test(setting);
}
