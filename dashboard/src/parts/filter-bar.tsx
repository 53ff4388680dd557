// The conditions of the job list as removable chips, and a field that suggests the next condition.
import { useSignal, type Signal } from "@preact/signals";
import { useRef } from "preact/hooks";
import { notify } from "../actions/action";
import { call } from "../api/client";
import { now } from "../api/clock";
import { canBeJobId, splitPair } from "../api/jobs";
import { STALE } from "../api/live";
import { status } from "../api/status";
import { href, navigate } from "../router";
import { conditionOf, CONDITIONS, isTime, looksLikeCondition, parseConditions, SWITCHES } from "../text/filter";
import { shortKey, time } from "../text/format";
import { Icon } from "../ui/icon";

const AGES = ["15m", "1h", "1d"];

/** Returns the values to suggest for a condition. */
function valuesOf(key: string): string[] {
  const work = status.value?.work;
  return key.endsWith("_ms") ? AGES : Object.keys((key === "queue" ? work?.queues : key === "work_type" ? work?.by_type : {}) ?? {});
}

async function isIdOfJob(text: string): Promise<boolean> {
  if (!canBeJobId(text)) return false;
  const job = await call("GET /work/get/{work_id}", { work_id: text, ...STALE }, undefined, { timeoutMs: 2_000 }).catch(() => undefined);
  return job !== undefined;
}

interface Props {
  query: URLSearchParams;
  /** The text in the field, which isn't part of `query` yet. */
  text: Signal<string>;
  /** The label of the selected error group, which says more than the group's id. */
  groupLabel: string | undefined;
}

export function FilterBar({ query, text, groupLabel }: Props) {
  const input = useRef<HTMLInputElement>(null);
  const problem = useSignal("");
  const isOpen = useSignal(false);
  const active = useSignal(-1);
  const chips = [...query].filter(([key, value]) => key !== "state" && !(SWITCHES.includes(key) && value === "true"));

  function describe([key, value]: [string, string]) {
    const name = CONDITIONS.find((condition) => condition.key === key)?.word ?? key;
    return { name, shown: key.endsWith("_ms") && isTime(value) ? time(Number(value)) : (key === "error_group" && groupLabel) || value };
  }

  function setText(next: string) {
    text.value = next;
    problem.value = "";
    active.value = -1;
    isOpen.value = next !== "";
  }

  /** Adds conditions. Each replaces an earlier one of its kind; a tag replaces one with the same key. */
  function add(added: [string, string][]) {
    const kindOf = ([key, value]: [string, string]) => (key === "tag" ? `tag:${splitPair(value)[0]}` : key);
    const isReplaced = (old: [string, string]) => added.map(kindOf).includes(kindOf(old));
    for (const { name, shown } of chips.filter(isReplaced).map(describe))
      notify({ text: `The filter “${name} ${shortKey(shown)}” was replaced` });
    setText("");
    navigate(href("jobs", "", new URLSearchParams([...[...query].filter((old) => !isReplaced(old)), ...added])));
  }

  function addTyped(typed: string) {
    try {
      add(parseConditions(typed, now()));
    } catch (error) {
      problem.value = (error as Error).message;
    }
  }

  function remove([key, value]: [string, string]) {
    navigate(href("jobs", "", new URLSearchParams([...query].filter((other) => other[0] !== key || other[1] !== value))));
  }

  function suggest(): { title: string; help?: string; run: () => void }[] {
    const search = text.value.trim();
    const typed = conditionOf(search);
    if (typed) {
      const value = splitPair(search)[1]?.trim() ?? "";
      if (typed.isText && value && problem.value && (typed.key !== "tag" || value.includes(":")))
        return [{ title: search, help: "as one text", run: () => add([[typed.key, value]]) }];
      const titles = valuesOf(typed.key).flatMap((known) => (known.includes(value) ? `${typed.word}:${known}` : []));
      return titles.slice(0, 8).map((title) => ({ title, run: () => addTyped(title) }));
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
      run: () => add([[condition.key, search]]),
    }));
    // The first suggestion is the default. Only failed jobs are usually looked for by their error.
    if (/[@=]|": ?/.test(search) || !query.getAll("state").includes("failed")) searches.reverse();
    const byId = { title: search, help: "open the job with this id", run: () => navigate(href("jobs", search)) };
    return [...words, ...searches, ...(canBeJobId(search) ? [byId] : [])];
  }

  const suggestions = suggest();
  const isExpanded = isOpen.value && suggestions.length > 0;

  /** Enter without a chosen suggestion. The id of an existing job opens that job. */
  async function submit(typed: string) {
    const isCondition = conditionOf(typed) !== undefined;
    if (!isCondition && (await isIdOfJob(typed))) navigate(href("jobs", typed));
    else if (looksLikeCondition(typed)) addTyped(typed);
    else suggestions[0]?.run();
  }

  function onKeyDown(event: KeyboardEvent) {
    const lastChip = chips.at(-1);
    if (event.key === "ArrowDown") active.value = Math.min(suggestions.length - 1, active.value + 1);
    else if (event.key === "ArrowUp") active.value = Math.max(-1, active.value - 1);
    else if (event.key === "Enter" && active.value < 0) void submit(text.value.trim());
    else if (event.key === "Enter") suggestions[active.value]?.run();
    else if (event.key === "Backspace" && !text.value && lastChip && !event.repeat) remove(lastChip);
    else if (event.key === "Escape") input.current?.blur();
    else return;
    event.preventDefault();
  }

  return (
    <div class="filter">
      <Icon name="search" />
      {chips.map(([key, value]) => {
        const { name, shown } = describe([key, value]);
        return (
          <span key={key + value} class="condition">
            <span>{name}</span> <b title={shown}>{shown}</b>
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
        aria-invalid={problem.value !== ""}
        autocomplete="off"
        spellcheck={false}
        placeholder={chips.length ? "Add a filter" : "Filter by error, payload, queue, type, share, tag, worker or age"}
        value={text.value}
        onFocus={() => (isOpen.value = true)}
        onBlur={() => (isOpen.value = false)}
        onInput={({ currentTarget }) => setText(currentTarget.value)}
        onKeyDown={onKeyDown}
      />
      {problem.value && (
        <p class="problem bad" role="alert">
          {problem.value}
        </p>
      )}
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
