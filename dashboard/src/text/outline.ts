// Chooses the part of a JSON value that the page shows. The limits hold for the value as a whole, whatever its shape.
import { ExactNumber, isContainer } from "../api/json";
import { shorten } from "./format";

const ROWS_MAX = 400;
/** The most rows of one list or object. */
const FIELDS_MAX = 100;
/** Each level is indented, so a deeper one would have no room. */
const DEPTH_MAX = 4;
/** The characters that all keys and texts share. */
const CHARACTERS_MAX = 20_000;
/** A key or text gets this many characters even when the shared ones are used up. */
const CHARACTERS_MIN = 40;
const KEY_CHARACTERS_MAX = 200;
const FIELD_CHARACTERS_MAX = 2_000;

export interface Outline {
  value: unknown;
  /** The keys that lead to the value. */
  path: string[];
  /** The key, or the position in a list, counted from 1. */
  label: string;
  /** The shown characters. Lists and objects have none. */
  text?: string;
  rows: Outline[];
  /** How many characters or rows follow the shown ones. */
  rest: number;
}

/** Outlines `root`, beginning with its character or row number `from`. Outer levels come first, so a large field hides no other. */
export function outline(root: unknown, from = 0): Outline {
  let rowsLeft = ROWS_MAX;
  let charactersLeft = CHARACTERS_MAX;
  const allow = (wanted: number, max: number) => {
    const count = Math.min(wanted, max, Math.max(CHARACTERS_MIN, charactersLeft));
    charactersLeft -= count;
    return count;
  };
  const top: Outline = { value: root, path: [], label: "", rows: [], rest: 0 };
  const waiting = [top];
  for (const node of waiting) {
    const { value, path } = node;
    const start = node === top ? from : 0;
    if (isContainer(value)) {
      const keys = Array.isArray(value) ? undefined : Object.keys(value);
      const size = Math.max(0, (keys ?? (value as unknown as unknown[])).length - start);
      const count = path.length < DEPTH_MAX ? Math.min(size, FIELDS_MAX, rowsLeft) : 0;
      node.rows = Array.from({ length: count }, (_, index) => {
        const key = keys?.[start + index] ?? String(start + index);
        const label = keys ? shorten(key, allow(key.length, KEY_CHARACTERS_MAX)) : String(start + index + 1);
        return { value: value[key], path: [...path, key], label, rows: [], rest: 0 };
      });
      node.rest = size - count;
      rowsLeft -= count;
      waiting.push(...node.rows);
    } else {
      const whole = (typeof value === "string" ? value : value instanceof ExactNumber ? value.source : JSON.stringify(value ?? null)).slice(
        start,
      );
      node.text = whole.slice(0, allow(whole.length, node === top ? CHARACTERS_MAX : FIELD_CHARACTERS_MAX));
      node.rest = whole.length - node.text.length;
    }
  }
  return top;
}
