// One table of durations, to which the tests hold both the page and the server.
const [SECOND, MINUTE, HOUR, DAY] = [1_000, 60_000, 3_600_000, 86_400_000];

/** Texts that both read, and their ms. */
export const DURATIONS = {
  "0s": 0,
  "500ms": 500,
  "1.9ms": 1,
  "3 millis": 3,
  "1.001s": 1_001,
  "90 secs": 90 * SECOND,
  "5m": 5 * MINUTE,
  "5min": 5 * MINUTE,
  "1m 5ms": MINUTE + 5,
  "1h30m": 90 * MINUTE,
  "1 hour, 30 minutes": 90 * MINUTE,
  "1.5h": 90 * MINUTE,
  "1,5h": 90 * MINUTE,
  " 1d 0.25hr ": DAY + HOUR / 4,
  "007days": 7 * DAY,
  "2w": 14 * DAY,
  "1 week 1d": 8 * DAY,
};

/** Texts that both refuse. */
export const NOT_DURATIONS = [
  ...["", "30", "h", "soon", "1month", "1mo", "1M", "1y", "1H", "1 dog", "1hx", "1e3s", "1_000s", "٣d", "-1s", "2h ago"],
  ...["1.5d", "1.5w", ".5h", "1.h", "1.5h 5m", "5m 1h", "1h 1h", "1h 30", "1h,", "1h,30m", "1d queue:mail", "99999999999d"],
];
