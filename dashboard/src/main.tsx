// The entry point: the frame around the current page.
import { render } from "preact";
import { useEffect } from "preact/hooks";
import { pollForever } from "./api/live";
import { status, statusError } from "./api/status";
import type { NodeStatus } from "./api/types.gen";
import { ClusterPage } from "./pages/cluster";
import { EventsPage } from "./pages/events";
import { JobPage } from "./pages/job";
import { JobsPage } from "./pages/jobs";
import { Overview } from "./pages/overview";
import { QueuePage } from "./pages/queue";
import { QueuesPage } from "./pages/queues";
import { SchedulePage, SchedulesPage } from "./pages/schedules";
import { UsagePage } from "./pages/usage";
import { WorkerPage, WorkersPage } from "./pages/workers";
import { href, route } from "./router";
import { Login } from "./shell/login";
import { Notices } from "./shell/notices";
import { OfflineBanner } from "./shell/offline";
import { OutageBanner } from "./shell/outage";
import { hasPage } from "./shell/pages";
import { isPaletteOpen, Palette } from "./shell/palette";
import { onKeyDown, ShortcutHelp } from "./shell/shortcuts";
import { Sidebar } from "./shell/sidebar";
import { capitalize } from "./text/format";
import { ActionDialog } from "./ui/action-dialog";
import { ignoreDoubleClicks } from "./ui/double-click";

function CurrentPage({ status }: { status: NodeStatus }) {
  const { page, name } = route.value;
  const isHidden = !hasPage(page);
  useEffect(() => {
    if (isHidden) location.replace(href("overview"));
  }, [isHidden, route.value]);
  if (isHidden) return null;

  switch (page) {
    case "overview":
      return <Overview status={status} />;
    case "queues":
      return name ? <QueuePage key={name} name={name} /> : <QueuesPage />;
    case "jobs":
      return name ? <JobPage key={name} name={name} /> : <JobsPage />;
    case "workers":
      return name ? <WorkerPage key={name} name={name} /> : <WorkersPage />;
    case "schedules":
      return name ? <SchedulePage key={name} name={name} /> : <SchedulesPage />;
    case "usage":
      return <UsagePage />;
    case "cluster":
      return <ClusterPage status={status} />;
    case "events":
      return <EventsPage />;
  }
}

const focusHeading = () => document.querySelector<HTMLElement>("main h1")?.focus({ preventScroll: true });

function App() {
  const { page, name, query } = route.value;
  const error = statusError.value;
  const mark = error ? "✕ " : status.value?.troubles?.length ? "! " : "";
  const title = `${mark}${name || (page === "overview" && !error && status.value?.headline) || capitalize(page)} – Quorate`;
  useEffect(() => {
    document.title = title;
  }, [title]);
  useEffect(() => {
    document.querySelector("main")?.scrollTo(0, 0);
    // Tells screen readers where a link has led.
    focusHeading();
  }, [page, name, query.get("after")]);
  if (error?.code === "unauthorized" || error?.code === "forbidden") return <Login error={error} />;
  return (
    <>
      <button type="button" class="skip" onClick={focusHeading}>
        Skip to content
      </button>
      <Sidebar />
      <main class={error && "stale"}>
        <div class="page">
          <OfflineBanner />
          {page !== "overview" && !error && <OutageBanner />}
          {status.value && <CurrentPage status={status.value} />}
        </div>
      </main>
      {isPaletteOpen.value && <Palette />}
      <ActionDialog />
      <ShortcutHelp />
      <Notices />
    </>
  );
}

addEventListener("keydown", onKeyDown);
ignoreDoubleClicks();
void pollForever();
document.body.replaceChildren();
render(<App />, document.body);
