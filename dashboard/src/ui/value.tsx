// Shows a payload or a result: text as text and objects as fields, never as markup or a link. Of a large value it shows one part
// at a time, so the page stays small however far the user goes.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { isContainer } from "../api/json";
import { number, plural, shorten } from "../text/format";
import { outline, type Outline } from "../text/outline";

/** A step into the value: along `path`, and there to the character or row number `from`. */
interface Step {
  path: string[];
  from: number;
}

/** Quotes a text that would otherwise look like another value. */
const needsQuotes = (text: string) => text === "" || text.trim() !== text || /^(true|false|null|-?\d+(\.\d+)?)$/.test(text);

export function Value({ value }: { value: unknown }) {
  const [steps, setSteps] = useState<Step[]>();
  const element = useRef<HTMLDivElement>(null);
  // The pressed button is gone after a step, and would take the focus with it.
  useLayoutEffect(() => {
    if (!steps) return;
    element.current?.focus({ preventScroll: true });
    element.current?.firstElementChild?.scrollIntoView({ block: "nearest" });
  }, [steps]);
  let part = value;
  const labels = steps
    ?.flatMap(({ path }) => path)
    .map((key) => {
      const label = Array.isArray(part) ? String(Number(key) + 1) : shorten(key, 40);
      part = isContainer(part) ? part[key] : undefined;
      return label;
    });
  const from = steps?.at(-1)?.from ?? 0;
  const showMore = ({ path, text, rows }: Outline) =>
    setSteps([...(steps ?? []), { path, from: path.length ? 0 : from + (text ?? rows).length }]);
  return (
    <div ref={element} class="value" tabIndex={-1}>
      {steps && steps.length > 0 && (
        <p class="value-place">
          <button type="button" class="link" onClick={() => setSteps(steps.slice(0, -1))}>
            Back
          </button>{" "}
          <code>{labels?.join(" › ")}</code> {from > 0 && <span class="soft">after the first {number(from)}</span>}
        </p>
      )}
      <Part node={outline(part, from)} onMore={showMore} />
    </div>
  );
}

function Part({ node, onMore }: { node: Outline; onMore: (node: Outline) => void }) {
  const { value, path, text, rows, rest } = node;
  const isList = Array.isArray(value);
  const noun = text !== undefined ? "character" : isList ? "item" : "field";
  const more = rest > 0 && (
    <button type="button" class="link" onClick={() => onMore(node)}>
      {text || rows.length ? `… ${plural(rest, `more ${noun}`)}` : `Show ${plural(rest, noun)}`}
    </button>
  );
  if (typeof value === "string" && text?.includes("\n"))
    return (
      <div class="value-text">
        <pre tabIndex={0}>{text}</pre>
        {more}
      </div>
    );
  if (text !== undefined)
    return (
      <span class={typeof value === "string" ? "value-text" : (value ?? null) === null ? "value-null" : "value-number"}>
        {typeof value === "string" && needsQuotes(value) ? JSON.stringify(text) : text}
        {more}
      </span>
    );
  if (!rows.length) return more || <span class="value-null">{isList ? "[ ]" : "{ }"}</span>;
  if (isList && rows.length === value.length && rows.every((row) => row.text !== undefined) && JSON.stringify(value).length < 80)
    return (
      <span class="value-list">
        [
        {rows.map((row, index) => (
          <span key={index}>
            {index > 0 && ", "}
            <Part node={row} onMore={onMore} />
          </span>
        ))}
        ]
      </span>
    );
  return (
    <>
      <dl class={path.length ? "fields nested" : "fields"}>
        {rows.map((row) => (
          <div key={row.path.at(-1)}>
            <dt>{row.label}</dt>
            <dd>
              <Part node={row} onMore={onMore} />
            </dd>
          </div>
        ))}
      </dl>
      {more}
    </>
  );
}
