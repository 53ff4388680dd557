// The conditions of the job list as removable chips, and a field that suggests the next condition.
import { useSignal } from "@preact/signals";
import { useRef } from "preact/hooks";
import { now } from "../api/clock";
import { splitPair } from "../api/jobs";
import { status } from "../api/status";
import { href, navigate, withParameter } from "../router";
import { time } from "../text/format";
import { Icon } from "../ui/icon";

interface Condition {
  /** The API's name. */
  key: string;
  /** The word that users type before the colon. */
  word: string;
  help: string;
  values?: () => string[];
}

const CONDITIONS: Condition[] = [
  { key: "error", word: "error", help: "text in the error" },
  { key: "text", word: "payload", help: "text in the payload" },
  { key: "queue", word: "queue", help: "the queue", values: () => Object.keys(status.value?.work.queues ?? {}) },
  { key: "work_type", word: "type", help: "the job type", values: () => Object.keys(status.value?.work.by_type ?? {}) },
  { key: "tag", word: "tag", help: "a tag, such as customer:7" },
  { key: "node_id", word: "worker", help: "the last worker" },
  { key: "added_since_ms", word: "newer", help: "added within, such as 2h", values: () => ["15m", "1h", "1d"] },
  { key: "added_before_ms", word: "older", help: "added longer ago than", values: () => ["15m", "1h", "1d"] },
  { key: "error_group", word: "group", help: "the error group" },
];
const UNITS_MS: Record<string, number> = { s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/** Turns `2h` into the time two hours ago. */
function timeAgo(text: string): string | undefined {
  const [, count, unit = ""] = /^(\d+)\s*([smhd])/.exec(text) ?? [];
  return count && String(Math.round(now() - Number(count) * (UNITS_MS[unit] ?? 0)));
}

interface Props {
  query: URLSearchParams;
  /** An error of the selected error group, which says more than the group's id. */
  groupExample: string | undefined;
}

export function FilterBar({ query, groupExample }: Props) {
  const input = useRef<HTMLInputElement>(null);
  const text = useSignal("");
  const isOpen = useSignal(false);
  const active = useSignal(-1);
  const chips = [...query].filter(([key]) => key !== "state");
  const [word, value] = splitPair(text.value);
  const typed = value === undefined ? undefined : CONDITIONS.find((condition) => condition.word === word.toLowerCase());

  function setText(next: string) {
    text.value = next;
    active.value = -1;
    isOpen.value = next !== "";
  }

  function add({ key }: Condition, given: string) {
    const parsed = key.endsWith("_ms") ? timeAgo(given.trim()) : given.trim();
    if (!parsed) return;
    setText("");
    navigate(
      href(
        "jobs",
        "",
        key === "tag" ? new URLSearchParams([...query, [key, parsed.replace(/^([^:]*?)=/, "$1:")]]) : withParameter(query, key, parsed),
      ),
    );
  }

  function remove([key, value]: [string, string]) {
    navigate(href("jobs", "", new URLSearchParams([...query].filter((other) => other[0] !== key || other[1] !== value))));
  }

  function suggest(): { title: string; help?: string; run: () => void }[] {
    const search = text.value.trim();
    if (typed) {
      const values = typed.values?.().filter((known) => known.includes(value ?? "")) ?? [];
      return values.slice(0, 8).map((known) => ({ title: `${typed.word}:${known}`, run: () => add(typed, known) }));
    }
    const words = CONDITIONS.filter(({ word }) => word.startsWith(search)).map(({ word, help }) => ({
      title: `${word}:`,
      help,
      run: () => setText(`${word}:`),
    }));
    if (!search) return words;
    const searches = CONDITIONS.slice(0, 2).map((condition) => ({
      title: `${condition.word}:${search}`,
      help: condition.help,
      run: () => add(condition, search),
    }));
    return [...words, ...searches, { title: search, help: "open the job with this id", run: () => navigate(href("jobs", search)) }];
  }

  const suggestions = suggest();
  const isExpanded = isOpen.value && suggestions.length > 0;

  function onKeyDown(event: KeyboardEvent) {
    const lastChip = chips.at(-1);
    if (event.key === "ArrowDown") active.value = Math.min(suggestions.length - 1, active.value + 1);
    else if (event.key === "ArrowUp") active.value = Math.max(-1, active.value - 1);
    else if (event.key === "Enter" && active.value < 0 && typed && value) add(typed, value);
    else if (event.key === "Enter") suggestions[Math.max(0, active.value)]?.run();
    else if (event.key === "Backspace" && !text.value && lastChip && !event.repeat) remove(lastChip);
    else if (event.key === "Escape") input.current?.blur();
    else return;
    event.preventDefault();
  }

  return (
    <div class="filter">
      <Icon name="search" />
      {chips.map(([key, value]) => {
        const name = CONDITIONS.find((condition) => condition.key === key)?.word ?? key;
        const shown = key.endsWith("_ms") ? time(Number(value)) : (key === "error_group" && groupExample) || value;
        return (
          <span key={key + value} class="condition">
            <span>{name}</span> <b>{shown}</b>
            <button type="button" aria-label={`Remove ${name} ${shown}`} onClick={() => remove([key, value])}>
              <Icon name="close" />
            </button>
          </span>
        );
      })}
      <input
        ref={input}
        id="filter"
        type="text"
        role="combobox"
        aria-label="Filter jobs"
        aria-expanded={isExpanded}
        aria-controls="suggestions"
        aria-activedescendant={active.value >= 0 ? `suggestion-${active.value}` : undefined}
        autocomplete="off"
        spellcheck={false}
        placeholder={chips.length ? "Add a filter" : "Filter by error, payload, queue, type, tag, worker or age"}
        value={text.value}
        onFocus={() => (isOpen.value = true)}
        onBlur={() => (isOpen.value = false)}
        onInput={({ currentTarget }) => setText(currentTarget.value)}
        onKeyDown={onKeyDown}
      />
      {isExpanded && (
        <ul id="suggestions" class="options" role="listbox" aria-label="Filters" onMouseDown={(event) => event.preventDefault()}>
          {suggestions.map(({ title, help, run }, index) => (
            <li key={title} id={`suggestion-${index}`} role="option" aria-selected={index === active.value} onClick={run}>
              <code>{title}</code> <small>{help}</small>
            </li>
          ))}
        </ul>
      )}
    </div>
  );
}
