// One search field for pages, queues, workers, schedules, jobs and actions.
import { signal, useSignal } from "@preact/signals";
import { start, type Action, type Form } from "../actions/action";
import { addJob } from "../actions/job";
import { isPaused, toggleQueue } from "../actions/queue";
import { editSchedule } from "../actions/schedule";
import { canBeJobId } from "../api/jobs";
import { STALE, useLive } from "../api/live";
import { isAllowed } from "../api/status";
import { href, navigate, type Page } from "../router";
import { nextTheme } from "../settings";
import { capitalize } from "../text/format";
import { Icon, type IconName } from "../ui/icon";
import { Modal } from "../ui/modal";
import { shownPages } from "./pages";

const RESULTS_MAX = 12;

export const isPaletteOpen = signal(false);

interface Entry {
  icon: IconName;
  title: string;
  /** Stands beside the title, and is searched, too. */
  kind: string;
  run: () => unknown;
}

const linkEntry = (page: Page, title: string, kind: string, link = href(page, title)): Entry => ({
  icon: page,
  title,
  kind,
  run: () => navigate(link),
});

const actionEntry = (icon: IconName, action: Action | Form, title = action.label): Entry[] =>
  isAllowed(action.requires) ? [{ icon, title, kind: "action", run: () => start(action) }] : [];

function useEntries(): Entry[] {
  const parameters = { limit: 1_000, ...STALE };
  const queues = useLive("GET /queues", parameters, { everyMs: 10_000 }).data?.queues ?? [];
  const workers = useLive("GET /workers", parameters, { everyMs: 10_000 }).data?.workers ?? [];
  const schedules = useLive("GET /schedules", parameters, { everyMs: 10_000 }).data?.schedules ?? [];
  return [
    ...shownPages().map((page) => linkEntry(page, capitalize(page), "page", href(page))),
    linkEntry("jobs", "Failed jobs", "dead letters", href("jobs", "", { state: "failed" })),
    ...actionEntry("plus", addJob()),
    ...actionEntry("plus", editSchedule()),
    ...queues.map(({ queue }) => linkEntry("queues", queue, "queue")),
    ...workers.map(({ node_id }) => linkEntry("workers", node_id, "worker")),
    ...schedules.map(({ schedule }) => linkEntry("schedules", schedule, "schedule")),
    ...queues.flatMap((queue) => {
      const action = toggleQueue(queue.queue, queue);
      return actionEntry(isPaused(queue) ? "play" : "pause", action, `${action.label} ${queue.queue}`);
    }),
    { icon: "dark", title: "Change the theme", kind: "light, dark", run: nextTheme },
  ];
}

function jobSearches(text: string): Entry[] {
  return [
    ...(canBeJobId(text) ? [linkEntry("jobs", text, "job with this id")] : []),
    linkEntry("jobs", `“${text}”`, "in payloads", href("jobs", "", { text })),
    linkEntry("jobs", `“${text}”`, "in errors", href("jobs", "", { error: text })),
  ];
}

export function Palette() {
  const text = useSignal("");
  const active = useSignal(0);
  const search = text.value.trim();
  const words = search.toLowerCase().split(/\s+/);
  const found = useEntries().filter(({ title, kind }) => words.every((word) => `${title} ${kind}`.toLowerCase().includes(word)));
  const results = [...found.slice(0, RESULTS_MAX), ...(search ? jobSearches(search) : [])];
  const close = () => (isPaletteOpen.value = false);
  const choose = (entry: Entry | undefined) => {
    close();
    entry?.run();
  };
  const onKeyDown = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) active.value = (active.value + step + results.length) % results.length;
    else if (event.key === "Enter") choose(results[active.value]);
    else return;
    event.preventDefault();
    document.getElementById(`result-${active.value}`)?.scrollIntoView({ block: "nearest" });
  };
  return (
    <Modal label="Search" class="palette" onClose={close}>
      <div class="palette-field">
        <Icon name="search" />
        <input
          type="text"
          role="combobox"
          aria-label="Search"
          aria-expanded="true"
          aria-controls="results"
          aria-activedescendant={`result-${active.value}`}
          placeholder="Search for a queue, job, worker or action"
          value={text.value}
          onKeyDown={onKeyDown}
          onInput={({ currentTarget }) => {
            text.value = currentTarget.value;
            active.value = 0;
          }}
        />
      </div>
      <ul id="results" class="options" role="listbox" aria-label="Results">
        {results.map((entry, index) => (
          <li
            key={entry.title + entry.kind}
            id={`result-${index}`}
            role="option"
            aria-selected={index === active.value}
            onPointerMove={() => (active.value = index)}
            onClick={() => choose(entry)}
          >
            <Icon name={entry.icon} /> <span>{entry.title}</span> <small>{entry.kind}</small>
          </li>
        ))}
      </ul>
    </Modal>
  );
}
