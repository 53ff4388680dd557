// Describes a cron expression such as `0 3 * * mon-fri` in words.
import { capitalize } from "./format";

const DAYS = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
const MONTHS = ["January", "February", "March", "April", "May", "June", "July", "August", "September", "October", "November", "December"];
const NAMED: Record<string, string> = {
  "@hourly": "0 * * * *",
  "@daily": "0 0 * * *",
  "@midnight": "0 0 * * *",
  "@weekly": "0 0 * * sun",
  "@monthly": "0 0 1 * *",
  "@yearly": "0 0 1 1 *",
  "@annually": "0 0 1 1 *",
};

const pad = (value: string | number) => String(value).padStart(2, "0");
const isNumber = (field: string) => /^\d+$/.test(field);
const every = (count: string, unit: string) => (Number(count) === 1 ? `every ${unit}` : `every ${count} ${unit}s`);
const list = (texts: string[]) => (texts.length < 2 ? texts.join("") : `${texts.slice(0, -1).join(", ")} and ${texts.at(-1)}`);

/** Returns the names that `mon-fri` or `1,3` stands for, or `undefined` for any other form. */
function names(field: string, all: string[], first: number): string[] | undefined {
  const indexOf = (text: string) => {
    const named = all.findIndex((name) => name.slice(0, 3).toLowerCase() === text.toLowerCase());
    return isNumber(text) ? Number(text) - first : named;
  };
  const found = field.split(",").flatMap((part) => {
    const [from = "", to] = part.split("-");
    const [low, high] = [indexOf(from), indexOf(to ?? from)];
    // Sunday is both 0 and 7.
    return low < 0 || high < low ? [undefined] : [...all, all[0]].slice(low, high + 1);
  });
  return found.includes(undefined) ? undefined : [...new Set(found as string[])];
}

function ordinal(field: string) {
  const day = Number(field);
  const end = day % 10 < 4 && Math.floor(day / 10) !== 1 ? ["th", "st", "nd", "rd"][day % 10] : "th";
  return `${day}${end}`;
}

function timeOf(minute: string, hour: string): string | undefined {
  const step = minute.match(/^\*\/(\d+)$/)?.[1];
  const [from, to] = hour.split("-");
  const span = hour === "*" ? "" : /^\d+-\d+$/.test(hour) ? ` from ${pad(from!)}:00 to ${pad(to!)}:59` : undefined;
  // `*/45` runs at :00 and :45, which isn't every 45 minutes.
  if (step && 60 % Number(step) === 0 && span !== undefined) return `${every(step, "minute")}${span}`;
  if (minute === "*" && span !== undefined) return `every minute${span}`;
  if (!minute.split(",").every(isNumber)) return undefined;
  if (span !== undefined)
    return minute === "0" ? `every hour${span}` : `every hour${span} at ${list(minute.split(",").map((each) => `:${pad(each)}`))}`;
  const hours = hour.match(/^\*\/(\d+)$/)?.[1];
  if (hours && 24 % Number(hours) === 0 && isNumber(minute)) return `${every(hours, "hour")} at :${pad(minute)}`;
  if (!hour.split(",").every(isNumber)) return undefined;
  return `at ${list(hour.split(",").flatMap((atHour) => minute.split(",").map((atMinute) => `${pad(atHour)}:${pad(atMinute)}`)))}`;
}

function dayOf(day: string, month: string, weekday: string): string | undefined {
  const months = month === "*" ? undefined : names(month, MONTHS, 1);
  const weekdays = weekday === "*" ? undefined : names(weekday, DAYS, 0);
  if ((month !== "*" && !months) || (weekday !== "*" && !weekdays) || (day !== "*" && weekday !== "*")) return undefined;
  const of = months ? ` in ${list(months)}` : "";
  if (day !== "*") {
    if (!day.split(",").every(isNumber)) return undefined;
    const days = list(day.split(",").map(ordinal));
    return months?.length === 1 && isNumber(day)
      ? `every year on ${months[0]} ${day}`
      : `on the ${days} of ${months ? list(months) : "each month"}`;
  }
  if (!weekdays || weekdays.length === DAYS.length) return `every day${of}`;
  if (weekdays.join() === DAYS.slice(1, 6).join()) return `on weekdays${of}`;
  return `on ${list(weekdays.map((name) => `${name}s`))}${of}`;
}

/** Returns `Every day at 03:00`, or `undefined` if there is no short description. */
export function describeCron(cron: string): string | undefined {
  const [minute, hour, day, month, weekday, further] = (NAMED[cron] ?? cron).trim().split(/\s+/);
  if (!weekday || further) return undefined;
  const [time, date] = [timeOf(minute!, hour!), dayOf(day!, month!, weekday)];
  if (!time || !date) return undefined;
  const text = time.startsWith("every") ? (date === "every day" ? time : `${time}, ${date}`) : `${date} ${time}`;
  return capitalize(text);
}
