// The option `changed`: the calls that a deploy has added to a workflow, or removed from it.

import type { OptionTypes } from "./option-names.js";
import { checkName } from "./step-calls.js";

const NAMES_MAX = 100;

/** The options of a task or a worker that make its function a workflow. */
export interface WorkflowOptions {
  /** Whether the function is a workflow: it can use steps, waits and child jobs, and every run replays their outcomes. */
  workflow?: boolean | undefined;
  /**
   * The steps, receives and child sets that a deploy has added or removed: up to 100 names, in which a final `*` matches any ending.
   * Any other change of a job's path stops that job.
   */
  changed?: readonly string[] | undefined;
  /** `true` changes nothing, and `false` means `changed: ["*"]`. */
  strict?: boolean | undefined;
}

export const WORKFLOW_OPTIONS: OptionTypes<WorkflowOptions> = { workflow: "boolean", changed: "any", strict: "boolean" };

/** Validates the options, and returns the changed names. */
export function changedOf({ workflow, changed, strict }: WorkflowOptions): readonly string[] {
  const given: unknown = changed ?? [];
  if (!Array.isArray(given) || given.length > NAMES_MAX) {
    throw new TypeError(`changed must be an array of at most ${NAMES_MAX} names, such as \`changed: ["audit"]\``);
  }
  const names = [...(given as string[])];
  for (const name of names) checkName("changed step", name);
  if (names.length > 0 && workflow !== true) throw new TypeError("`changed` requires `workflow: true`");

  return strict === false ? ["*"] : names;
}

export function isChanged(changed: readonly string[], name: string): boolean {
  return changed.some((pattern) => (pattern.endsWith("*") ? name.startsWith(pattern.slice(0, -1)) : name === pattern));
}
