// Actions on a schedule.
import { change } from "../api/change";
import { call, type CallError, type Versioned } from "../api/client";
import { pretty } from "../api/json";
import { isUpgrading, tokenQueues } from "../api/status";
import type { AddRequest, MissedTimes, Overlapping, Schedule, SetScheduleRequest } from "../api/types.gen";
import { href, navigate, route } from "../router";
import { command, flags } from "../text/command";
import { exactDuration } from "../text/format";
import { parseDuration } from "../text/parse";
import type { Action, Form } from "./action";
import { parsePayload, queueField } from "./job";

export const MISSED: Record<MissedTimes, string> = { last: "Run the last one", all: "Run all", none: "Skip them" };
export const OVERLAP: Record<Overlapping, string> = { add: "Add the next job", skip: "Skip the next job" };

export function toggleSchedule(name: string, { paused }: { paused: boolean }): Action {
  const requires = paused ? "POST /schedules/{name}/resume" : "POST /schedules/{name}/pause";
  return {
    label: paused ? "Resume" : "Pause",
    requires,
    command: command("schedule", paused ? "resume" : "pause", name),
    run: () => call(requires, { name }, {}).then(() => `${name} ${paused ? "resumed" : "paused"}`),
    undo: () => toggleSchedule(name, { paused: !paused }),
  };
}

export function runSchedule(name: string): Action {
  return {
    label: "Run now",
    requires: "POST /schedules/{name}/run",
    command: command("schedule", "run", name),
    run: () => change("POST /schedules/{name}/run", { name }, {}).then(({ work_id }) => `Job ${work_id} added`),
  };
}

export function deleteSchedule({ schedule: name, recordVersion }: Versioned<Schedule>): Action {
  return {
    label: "Delete…",
    tone: "danger",
    requires: "DELETE /schedules/{name}",
    command: command("schedule", "delete", name),
    confirm: { title: `Delete the schedule ${name}?`, text: "Jobs that it has already added stay.", button: "Delete the schedule" },
    async run() {
      await change("DELETE /schedules/{name}", { name }, {}, { ifVersion: recordVersion });
      if (route.value.page === "schedules") navigate(href("schedules"));
      return `${name} deleted`;
    },
  };
}

/** Returns the precondition of a new schedule. Without one, saving would replace a schedule of the same name. */
async function requireUnused(name: string): Promise<string | undefined> {
  if (!isUpgrading.value) return "none";

  const existing = await call("GET /schedules/{name}", { name }).catch((error: CallError) => {
    if (error.code !== "not_found") throw error;
  });
  if (existing) throw new Error(`Schedule ${name} already exists.`);
  return undefined;
}

/** Edits a schedule, or creates one. Settings of the job that the form doesn't show stay unchanged. */
export function editSchedule(
  old?: Versioned<Schedule>,
): Form<"name" | "times" | "zone" | "queue" | "type" | "missed" | "overlap" | "payload"> {
  const { queue: oldQueue, work_type: oldType, payload: oldPayload = {}, ...otherSettings } = (old?.job ?? {}) as AddRequest;
  return {
    label: old ? "Edit…" : "New schedule…",
    requires: "PUT /schedules/{name}",
    title: old ? `Edit ${old.schedule}` : "New schedule",
    button: "Save",
    fields: {
      name: { label: "Name", apiNames: ["schedule"], value: old?.schedule, kind: old && "fixed", isRequired: true },
      queue: queueField(old && (oldQueue ?? (tokenQueues.value ? "default" : undefined))),
      times: {
        label: "Cron expression or interval",
        apiNames: ["cron", "every_ms"],
        value: old?.every_ms ? exactDuration(old.every_ms) : old?.cron,
        placeholder: "0 3 * * *, or 5m",
        isRequired: true,
      },
      zone: { label: "Time zone of the cron expression", apiNames: ["time_zone"], value: old?.time_zone, placeholder: "UTC" },
      missed: { label: "Runs missed during an outage", options: MISSED, value: old?.missed ?? "last" },
      overlap: { label: "If the last job hasn't ended", options: OVERLAP, value: old?.overlap ?? "add" },
      type: { label: "Type", apiNames: ["work_type"], value: oldType, placeholder: "default" },
      payload: { label: "Payload (JSON)", kind: "json", value: () => pretty(oldPayload) },
    },
    toAction({ name, times, zone, queue, type, missed, overlap, ...values }) {
      const payload = parsePayload(values.payload);
      // This only tells the two forms apart. The server reads the text.
      const isInterval = /^(\d[\w.]*$|P[\dT])/.test(times) || parseDuration(times) !== undefined;
      if (isInterval && zone && zone !== "UTC")
        throw new Error("An interval has no time zone. Clear the zone, or write a cron expression.");
      const request: SetScheduleRequest = {
        ...(isInterval ? { every_ms: times } : { cron: times, time_zone: zone || undefined }),
        missed: missed as MissedTimes,
        missed_max: missed === "all" ? old?.missed_max : undefined,
        overlap: overlap as Overlapping,
        job: { ...otherSettings, queue: queue || undefined, work_type: type || undefined, payload },
      };
      const timeFlags = flags(isInterval ? { every: times } : { cron: times, "time-zone": zone });
      const otherFlags = flags({ type, missed, "missed-max": request.missed_max, overlap, payload: JSON.stringify(payload) });
      return {
        // The command would drop the other settings, so none is shown then.
        command: Object.keys(otherSettings).length ? "" : command("schedule", "set", name, queue || "default", ...timeFlags, ...otherFlags),
        async run() {
          const ifVersion = old ? old.recordVersion : await requireUnused(name);
          const { hint } = await change("PUT /schedules/{name}", { name }, request, { ifVersion });
          return `${name} saved${hint ? `. ${hint}` : ""}`;
        },
      };
    },
  };
}
