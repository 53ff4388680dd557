// A job's output, live, with a tab for each attempt.
import { useSignal } from "@preact/signals";
import { useEffect, useLayoutEffect, useRef } from "preact/hooks";
import { call, CallError } from "../api/client";
import { partsOf, readWhole, textOf, type LogAttempt, type LogPage, type LogPart } from "../api/logs";
import { bytes } from "../text/format";
import { download } from "../ui/download";
import { ErrorBox, Panel } from "../ui/layout";
import { CopyButton, Time } from "../ui/text";

const POLL_MS = 1_000;
/** How much of the end of an attempt's output the page shows. Laying out more would block it. */
const SHOWN_BYTES = 128 << 10;

interface OutputProps {
  id: string;
  /** Changes when a job may have got another attempt. */
  version: string;
  /** The last lines in the job's progress. They stand in if no output is stored. */
  fallback?: string;
}

export function Output({ id, version, fallback }: OutputProps) {
  const chosen = useSignal<number>();
  const isAtEnd = useRef(true);
  const { page, token, error, isBehind } = useOutput(id, version, chosen.value, isAtEnd);
  const attempts = page?.attempts.filter((attempt) => attempt.bytes > 0 || attempt.live) ?? [];
  const attempt = attempts.find((it) => it.token === token);
  // After a sleep, a release or a manual retry, the number of an attempt repeats.
  const hasResumed = new Set(attempts.map((it) => it.attempt)).size < attempts.length;
  const hasOutput = page && attempt && attempts.some((it) => it.bytes > 0);
  const parts: LogPart[] = hasOutput ? partsOf(page) : fallback ? [{ offset: 0, text: fallback, isGap: false }] : [];
  const element = useRef<HTMLPreElement>(null);
  useLayoutEffect(() => {
    if (isAtEnd.current) element.current?.scrollTo(0, element.current.scrollHeight);
  }, [page, fallback]);
  if (!hasOutput && !fallback) return null;
  const onScroll = ({ currentTarget: { scrollTop, scrollHeight, clientHeight } }: { currentTarget: HTMLElement }) => {
    isAtEnd.current = scrollHeight - scrollTop - clientHeight < 20;
  };
  const choose = (other: LogAttempt) => {
    isAtEnd.current = true;
    chosen.value = other === attempts.at(-1) ? undefined : other.token;
  };
  const save = (whole: LogAttempt) =>
    download(
      `${id}-${whole.token}.log`,
      readWhole(id, whole).then((text) => new Response(text)),
    );
  return (
    <Panel
      title="Output"
      note={hasOutput && parts[0]?.offset ? `The last ${bytes(attempt.bytes - parts[0].offset)} of ${bytes(attempt.bytes)}` : undefined}
      side={
        <>
          <CopyButton text={() => textOf(parts)} label="Copy the output" />
          {hasOutput && (
            <button type="button" class="button" onClick={() => void save(attempt)}>
              Download
            </button>
          )}
        </>
      }
    >
      {hasOutput && attempts.length > 1 && (
        <div class="tabs log-tabs" role="group" aria-label="Attempts with output">
          {attempts.toReversed().map((it) => (
            <button key={it.token} type="button" aria-current={it === attempt} onClick={() => choose(it)}>
              {hasResumed ? `Run ${page.attempts.indexOf(it) + 1}` : `Attempt ${it.attempt}`}{" "}
              <b>
                {it.end === "released" ? (
                  <Time at={it.claimed_at_ms} as="seconds" />
                ) : (
                  (it.end?.replaceAll("_", " ") ?? (it.live && "running"))
                )}
              </b>
            </button>
          ))}
        </div>
      )}
      <ErrorBox error={error} />
      <pre ref={element} class="log" tabIndex={0} onScroll={onScroll}>
        {parts.map(({ text, isGap }) => (isGap ? <mark>{text}</mark> : text))}
      </pre>
      {isBehind && <p class="soft">There is newer output. Scroll to the end to load it.</p>}
      {hasOutput && page.unreachable.length > 0 && (
        <p class="soft">No response from {page.unreachable.join(", ")}. Output that no other server has is missing.</p>
      )}
    </Panel>
  );
}

/** Keeps the end of the chosen attempt's output current, or that of the latest. While the user has scrolled up, no shown line leaves. */
function useOutput(work_id: string, version: string, chosen: number | undefined, isAtEnd: { current: boolean }) {
  const shown = useSignal<{ page?: LogPage; token?: number; error?: Error; isBehind?: boolean }>({});
  useEffect(() => {
    let [isMounted, known, timer]: [boolean, string, number?] = [true, ""];
    const load = async () => {
      const listing = await call("GET /work/logs/{work_id}", { work_id, tail_bytes: 0 });
      const attempt = listing.attempts.findLast((it) => (chosen === undefined ? it.bytes > 0 || it.live : it.token === chosen));
      const state = JSON.stringify([listing.attempts, listing.unreachable]);
      let { page } = shown.peek();
      const dropsLines = attempt?.token !== shown.peek().token || (attempt?.bytes ?? 0) > SHOWN_BYTES;
      if (page && state !== known && dropsLines && !isAtEnd.current) {
        if (isMounted) shown.value = { ...shown.peek(), isBehind: JSON.stringify([page.attempts, page.unreachable]) !== state };
        return true;
      }

      if (state !== known)
        page = attempt ? await call("GET /work/logs/{work_id}", { work_id, token: attempt.token, tail_bytes: SHOWN_BYTES }) : listing;
      known = state;
      if (isMounted) shown.value = { page, token: attempt?.token };
      return listing.attempts.some(({ live }) => live) || listing.unreachable.length > 0;
    };
    const poll = async () => {
      let goesOn = true;
      try {
        if (!document.hidden) goesOn = await load();
      } catch (error) {
        // A cluster with an older log version stores no output.
        goesOn = !(error instanceof CallError && ["wrong_state", "not_found"].includes(error.code ?? ""));
        if (isMounted && goesOn) shown.value = { ...shown.peek(), error: error as Error };
      }
      if (isMounted && goesOn) timer = window.setTimeout(() => void poll(), POLL_MS);
    };
    void poll();
    return () => {
      isMounted = false;
      clearTimeout(timer);
    };
  }, [work_id, version, chosen, isAtEnd, shown]);
  return shown.value;
}
