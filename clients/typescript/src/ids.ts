// Names for what must be known again when it is repeated.

const DIGITS = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";

/** Random bytes, drawn for many ids at once: a draw for each would take a fifth of the time that an add costs. */
const random = new Uint8Array(16 * 256);
let used = random.length;

/** A new ULID: 26 letters and digits that sort by time. */
export function newId(): string {
  if (used === random.length) {
    crypto.getRandomValues(random);
    used = 0;
  }
  let time = Date.now();
  let text = "";
  for (let index = 0; index < 10; index += 1) {
    text = DIGITS.charAt(time % 32) + text;
    time = Math.floor(time / 32);
  }
  for (const end = used + 16; used < end; used += 1) text += DIGITS.charAt((random[used] as number) % 32);
  return text;
}
