// Keyboard shortcuts, and the dialog that lists them.
import { signal } from "@preact/signals";
import { href, navigate } from "../router";
import { hasShortcuts, nextTheme } from "../settings";
import { Modal } from "../ui/modal";
import { shownPages } from "./pages";
import { isPaletteOpen } from "./palette";

export const isHelpOpen = signal(false);

const SHORTCUTS: Record<string, { help: string; run: () => void }> = {
  "/": { help: "Search or filter", run: search },
  j: { help: "Next row", run: () => moveFocus(1) },
  k: { help: "Previous row", run: () => moveFocus(-1) },
  x: { help: "Select the row", run: () => document.activeElement?.closest("tr")?.querySelector("input")?.click() },
  t: { help: "Change the theme", run: nextTheme },
  "?": { help: "Show the shortcuts", run: () => (isHelpOpen.value = true) },
};

function search() {
  const filter = document.getElementById("filter");
  if (filter) filter.focus();
  else isPaletteOpen.value = true;
}

function moveFocus(step: number) {
  const rows = [...document.querySelectorAll<HTMLElement>("main .row-link, main a.error-line")];
  rows[Math.max(0, rows.findIndex((row) => row === document.activeElement) + step)]?.focus();
}

let previousKey = "";

export function onKeyDown(event: KeyboardEvent) {
  const { key, metaKey, ctrlKey, altKey } = event;
  if (document.querySelector("dialog[open]")) return;
  if ((metaKey || ctrlKey) && key === "k") {
    event.preventDefault();
    isPaletteOpen.value = true;
  }
  const isTyping = (event.target as Element).matches("input:not([type=checkbox]), textarea, select");
  if (!hasShortcuts.value || metaKey || ctrlKey || altKey || isTyping) return;
  const page = previousKey === "g" && shownPages().find((name) => name[0] === key);
  const run = page ? () => navigate(href(page)) : SHORTCUTS[key]?.run;
  previousKey = key;
  if (!run) return;
  event.preventDefault();
  run();
}

export function ShortcutHelp() {
  if (!isHelpOpen.value) return null;
  const close = () => (isHelpOpen.value = false);
  const rows = [
    { help: "Search", keys: ["Ctrl", "K"] },
    ...Object.entries(SHORTCUTS).map(([key, { help }]) => ({ help, keys: [key] })),
    ...shownPages().map((page) => ({ help: `Go to ${page}`, keys: ["g", page.charAt(0)] })),
  ];
  return (
    <Modal label="Keyboard shortcuts" class="shortcuts" onClose={close}>
      <div>
        <h2>Keyboard shortcuts</h2>
        <dl>
          {rows.map(({ help, keys }) => (
            <div key={help}>
              <dt>{help}</dt>
              <dd>
                {keys.map((key) => (
                  <kbd key={key}>{key}</kbd>
                ))}
              </dd>
            </div>
          ))}
        </dl>
        <div class="buttons">
          <label class="left buttons">
            <input
              type="checkbox"
              checked={hasShortcuts.value}
              onChange={({ currentTarget }) => (hasShortcuts.value = currentTarget.checked)}
            />{" "}
            Use single-key shortcuts
          </label>
          <button type="button" class="button" onClick={close}>
            Close
          </button>
        </div>
      </div>
    </Modal>
  );
}
