// The user's settings, which the browser stores.
import { signal } from "@preact/signals";

const THEMES = ["system", "light", "dark"] as const;

export const theme = signal(THEMES.find((name) => name === localStorage.getItem("theme")) ?? "system");
theme.subscribe((name) => {
  localStorage.setItem("theme", name);
  document.documentElement.dataset.theme = name;
});

export function nextTheme() {
  theme.value = THEMES[THEMES.indexOf(theme.value) + 1] ?? "system";
}

/** Single-key shortcuts can be turned off, because speech input triggers them by accident (WCAG 2.1.4). */
export const hasShortcuts = signal(localStorage.getItem("shortcuts") !== "off");
hasShortcuts.subscribe((isOn) => localStorage.setItem("shortcuts", isOn ? "on" : "off"));
