// The navigation, and the state of the connection.
import { token } from "../api/client";
import { failedCount, outage, status, statusError } from "../api/status";
import { href, route, type Page } from "../router";
import { hasShortcuts, nextTheme, theme } from "../settings";
import { capitalize } from "../text/format";
import { Icon, type IconName } from "../ui/icon";
import { shownPages } from "./pages";
import { isPaletteOpen } from "./palette";
import { isHelpOpen } from "./shortcuts";

/** The logo shows the cluster: a dot for each voter, larger for the leader, and hollow for a voter that lags or is down. */
export function Logo() {
  const { voters = ["", "", ""], troubles = [], leader_id } = status.value ?? {};
  return (
    <svg class="logo" viewBox="-14 -14 28 28" aria-hidden="true">
      <circle class="ring" r="9" />
      {voters.toSorted().map((voter, index) => {
        const radius = voters.length > 1 ? 9 : 0;
        const angle = (2 * Math.PI * index) / voters.length;
        const isLagging = troubles.some(({ code, subject }) => code === "voter_lagging" && subject === voter);
        return (
          <circle
            key={index}
            class={isLagging ? "lagging" : undefined}
            cx={radius * Math.sin(angle)}
            cy={-radius * Math.cos(angle)}
            r={voter === leader_id ? 4.6 : 3.4}
          />
        );
      })}
    </svg>
  );
}

function signOut() {
  token.value = "";
  location.reload();
}

export function Sidebar() {
  const badges: Partial<Record<Page, [count: number, meaning: string]>> = {
    overview: [status.value?.troubles?.length ?? 0, "troubles"],
    jobs: [failedCount.value, "failed"],
  };
  return (
    <nav class="sidebar" aria-label="Pages">
      <a class="brand" href={href("overview")}>
        <Logo /> Quorate
      </a>
      <button type="button" class="search" onClick={() => (isPaletteOpen.value = true)}>
        <Icon name="search" /> Search <kbd>{hasShortcuts.value ? "/" : "Ctrl K"}</kbd>
      </button>
      <ul>
        {shownPages().map((page) => {
          const [count = 0, meaning] = badges[page] ?? [];
          return (
            <li key={page}>
              <a href={href(page)} aria-current={page === route.value.page && "page"}>
                <Icon name={page} /> {capitalize(page)}{" "}
                {count > 0 && (
                  <b class="count">
                    {count > 999 ? "999+" : count}
                    <span class="hidden"> {meaning}</span>
                  </b>
                )}
              </a>
            </li>
          );
        })}
      </ul>
      <div class="foot">
        <Connection />
        {token.value && <IconButton icon="exit" label="Sign out" onClick={signOut} />}
        <IconButton icon="keyboard" label="Keyboard shortcuts" onClick={() => (isHelpOpen.value = true)} />
        <IconButton icon={theme.value} label={`Theme: ${theme.value}`} onClick={nextTheme} />
      </div>
    </nav>
  );
}

function IconButton({ icon, label, onClick }: { icon: IconName; label: string; onClick: () => void }) {
  return (
    <button type="button" class={`icon-button ${icon}`} aria-label={label} title={label} onClick={onClick}>
      <Icon name={icon} />
    </button>
  );
}

function Connection() {
  if (!status.value) return <p />;
  const isReadOnly = status.value.scopes?.every((scope) => scope === "read");
  const problem = statusError.value ? "offline" : outage.value && "no leader";
  return (
    <p>
      <i class={`dot ${problem ? "bad" : "good"}`} /> {status.value.node_id}, {problem ?? (isReadOnly ? "read-only" : "live")}
    </p>
  );
}
