// Reads the durations and numbers that users type. A text is read whole, or refused.

/** The names of each unit, largest first, and its length in ms. Months and years are missing, because their lengths vary. */
const UNITS: [names: string, ms: number][] = [
  ["w|wks?|weeks?", 604_800_000],
  ["d|days?", 86_400_000],
  ["h|hrs?|hours?", 3_600_000],
  ["m|mins?|minutes?", 60_000],
  ["s|secs?|seconds?", 1_000],
  ["ms|msecs?|millis?|milliseconds?", 1],
];
/** Only the last unit may have a fraction, and only if it is an hour or less. The comma in `1,440m` may stand for thousands. */
const FRACTION = String.raw`(?:(?:\.|,(?!\d{3}\D))(\d{1,9})(?= *[hms][a-z]*$))?`;
const DURATION = new RegExp(
  `^${UNITS.map(([names]) => String.raw`(?:(\d{1,15})${FRACTION} *(?:${names})(?:(?:, )? *(?=\d)|$))?`).join("")}$`,
);
/** 10,000 years. `queue` refuses some durations of twice that. */
const DURATION_MAX_MS = 3_650_000 * 86_400_000;

/**
 * Reads `90s`, `1h 30m`, `1.5h` or `2 weeks` as ms, rounded down. The result is that of `queue`, or `undefined`: for a text that
 * `queue` refuses, and for its rarer forms, such as `PT30S` and `01:30:00`.
 */
export function parseDuration(text: string): number | undefined {
  const match = DURATION.exec(text.trim());
  if (!match?.[0]) return undefined;
  const total = UNITS.reduce((sum, [, ms], index) => {
    const [whole = "0", fraction = "0"] = match.slice(1 + 2 * index);
    return sum + Number(whole) * ms + Math.floor((Number(fraction) * ms) / 10 ** fraction.length);
  }, 0);
  return total <= DURATION_MAX_MS ? total : undefined;
}

/** Reads a number that has only digits. Throws an error for the user, which names the field. */
export function parseWholeNumber(field: string, text: string): number {
  if (!/^\d+$/.test(text)) throw new Error(`${field} must be a whole number, with digits only.`);
  if (!Number.isSafeInteger(Number(text))) throw new Error(`${field} is too large.`);
  return Number(text);
}
