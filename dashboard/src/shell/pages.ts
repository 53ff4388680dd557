// The pages that the current token can use.
import type { CallName } from "../api/client";
import { isInReach } from "../api/status";
import { PAGES, type Page } from "../router";

/** The main call of each page that is about the whole cluster. */
const REQUIRES: Partial<Record<Page, CallName>> = { workers: "GET /workers", usage: "GET /usage", cluster: "GET /peers" };

export function hasPage(page: Page): boolean {
  const name = REQUIRES[page];
  return !name || isInReach(name);
}

export const shownPages = () => PAGES.filter(hasPage);
