// Reads the stream `/events`. It uses `fetch`, because an `EventSource` can't send an access token.
import { useSignal } from "@preact/signals";
import { useEffect, useMemo } from "preact/hooks";
import { send } from "./client";
import { sleep } from "./clock";
import type { Event } from "./types.gen";

const EVENTS_MAX = 200;
const RENDER_MS = 250;

/** Returns the latest events of these types, newest first. It disconnects while it is paused or the tab is hidden. */
export function useEvents(types: string, { isPaused }: { isPaused: boolean }) {
  const shown = useSignal<Event[]>([]);
  const isConnected = useSignal(false);
  const received = useMemo(() => ({ events: [] as Event[], lastId: "" }), [types]);

  async function read(signal: AbortSignal) {
    const headers: Record<string, string> = received.lastId ? { "last-event-id": received.lastId } : {};
    const { body } = await send("GET /events", { types: [types] }, undefined, { headers, signal });
    const reader = body!.pipeThrough(new TextDecoderStream()).getReader();
    isConnected.value = true;
    let rest = "";
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
      const lines = (rest + chunk.value).split("\n");
      rest = lines.pop() ?? "";
      const events = lines.filter((line) => line.startsWith("data: ")).map((line) => JSON.parse(line.slice("data: ".length)) as Event);
      if (!events.length) continue;
      received.events = [...events.reverse(), ...received.events].slice(0, EVENTS_MAX);
      received.lastId = events[0]!.id;
    }
  }

  async function follow(signal: AbortSignal) {
    while (!signal.aborted) {
      // After an error, the next round connects again.
      await read(signal).catch(() => {});
      isConnected.value = false;
      await sleep(2_000);
    }
  }

  useEffect(() => {
    shown.value = received.events;
    if (isPaused) return;
    let connection = new AbortController();
    const reconnect = () => {
      connection.abort();
      connection = new AbortController();
      if (!document.hidden) void follow(connection.signal);
    };
    const timer = setInterval(() => (shown.value = received.events), RENDER_MS);
    reconnect();
    document.addEventListener("visibilitychange", reconnect);
    return () => {
      connection.abort();
      clearInterval(timer);
      document.removeEventListener("visibilitychange", reconnect);
    };
  }, [received, isPaused]);
  return { events: shown.value, isConnected: isConnected.value };
}
