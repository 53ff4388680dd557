// Shows a payload or a result: text as text and objects as fields, never as markup or a link.
import { useState } from "preact/hooks";
import { ExactNumber } from "../api/json";
import { number } from "../text/format";

const FIELDS_MAX = 100;
const CHARACTERS_MAX = 2_000;
const DEPTH_MAX = 8;

/** Quotes a text that would otherwise look like another value. */
const needsQuotes = (text: string) => text === "" || text.trim() !== text || /^(true|false|null|-?\d+(\.\d+)?)$/.test(text);

export function Value({ value, depth = 0 }: { value: unknown; depth?: number }) {
  const [isExpanded, setExpanded] = useState(false);
  if (value === null || value === undefined) return <span class="value-null">null</span>;
  if (value instanceof ExactNumber) return <span class="value-number">{value.source}</span>;
  if (typeof value === "string") {
    const text = isExpanded || value.length <= CHARACTERS_MAX ? value : value.slice(0, CHARACTERS_MAX);
    const more = text !== value && (
      <button type="button" class="link" onClick={() => setExpanded(true)}>
        Show all {number(value.length)} characters
      </button>
    );
    if (value.includes("\n"))
      return (
        <div class="value-text">
          <pre>{text}</pre>
          {more}
        </div>
      );
    return (
      <span class="value-text">
        {needsQuotes(value) ? JSON.stringify(text) : text}
        {more}
      </span>
    );
  }
  if (typeof value !== "object") return <span class="value-number">{JSON.stringify(value)}</span>;
  const entries = Object.entries(value as Record<string, unknown>);
  const isList = Array.isArray(value);
  if (!entries.length) return <span class="value-null">{isList ? "[ ]" : "{ }"}</span>;
  if (isList && entries.every(([, item]) => typeof item !== "object") && JSON.stringify(value).length < 80) {
    return (
      <span class="value-list">
        {entries.map(([, item], index) => (
          <span key={index}>
            {index > 0 && ", "}
            <Value value={item} />
          </span>
        ))}
      </span>
    );
  }
  const shown = isExpanded ? entries : entries.slice(0, FIELDS_MAX);
  return (
    <dl class={depth ? "fields nested" : "fields"}>
      {shown.map(([key, item]) => (
        <div key={key}>
          <dt>{isList ? Number(key) + 1 : key}</dt>
          <dd>{depth > DEPTH_MAX ? <code>{JSON.stringify(item)}</code> : <Value value={item} depth={depth + 1} />}</dd>
        </div>
      ))}
      {shown.length < entries.length && (
        <button type="button" class="link" onClick={() => setExpanded(true)}>
          Show all {number(entries.length)}
        </button>
      )}
    </dl>
  );
}
