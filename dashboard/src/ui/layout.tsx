// The building blocks of a page.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { href, route, type Page } from "../router";
import { capitalize } from "../text/format";

interface Children {
  children?: ComponentChildren;
}

/** The page's title, a link back to its list, and its buttons. */
export function Header({
  title,
  subtitle,
  parent,
  children,
}: { title: ComponentChildren; subtitle?: ComponentChildren; parent?: Page } & Children) {
  return (
    <header class="head">
      <div>
        {parent && (
          <a class="up" href={href(parent)}>
            {capitalize(parent)}
          </a>
        )}
        <h1 tabIndex={-1}>{title}</h1>
        {subtitle && <p class="soft">{subtitle}</p>}
      </div>
      <div class="buttons">{children}</div>
    </header>
  );
}

export function Panel({ title, note, side, children }: { title: string; note?: ComponentChildren; side?: ComponentChildren } & Children) {
  return (
    <section class="panel" aria-label={title}>
      <div class="panel-head">
        <h2>{title}</h2>
        {note && <p class="soft">{note}</p>}
        {side && <div class="side">{side}</div>}
      </div>
      {children}
    </section>
  );
}

/** Renders its content only while it is open. */
export function Disclosure({ summary, children }: { summary: ComponentChildren } & Children) {
  const [isOpen, setIsOpen] = useState(false);
  return (
    <details onToggle={({ currentTarget }) => setIsOpen(currentTarget.open)}>
      <summary>{summary}</summary>
      {isOpen && children}
    </details>
  );
}

/** One entry of a `<dl>`. It is left out if it has no content. */
export function Fact({ name, children }: { name: string } & Children) {
  if (children === undefined || children === null || children === false || children === "") return null;
  return (
    <div>
      <dt>{name}</dt>
      <dd>{children}</dd>
    </div>
  );
}

export function Empty({ title, children }: { title: string } & Children) {
  return (
    <div class="empty">
      <p>{title}</p>
      {children}
    </div>
  );
}

export function ErrorBox({ error }: { error: Error | undefined }) {
  return error ? (
    <p class="error-box" role="alert">
      {capitalize(error.message)}
    </p>
  ) : null;
}

interface SwitchProps<Value extends string> {
  label: string;
  options: Record<Value, { label: string }>;
  value: Value;
  onChange: (value: Value) => void;
}

export function Switch<Value extends string>({ label, options, value, onChange }: SwitchProps<Value>) {
  return (
    <div class="switch" role="group" aria-label={label}>
      {(Object.keys(options) as Value[]).map((option) => (
        <button key={option} type="button" aria-pressed={option === value} onClick={() => onChange(option)}>
          {options[option].label}
        </button>
      ))}
    </div>
  );
}

/** Says so if the link has a value for a switch that the switch doesn't offer. */
export function UnknownChoice({ parameter, options }: { parameter: string; options: object }) {
  const value = route.value.query.get(parameter);
  if (value === null || Object.hasOwn(options, value)) return null;
  return (
    <ErrorBox error={new Error(`The link's “${parameter}=${value}” is ignored. It must be one of ${Object.keys(options).join(", ")}.`)} />
  );
}

/** A bar that illustrates the number beside it. */
export function Bar({ fraction }: { fraction: number }) {
  return (
    <span class="bar" aria-hidden="true">
      <i style={{ width: `${100 * Math.max(0, Math.min(1, fraction))}%` }} />
    </span>
  );
}
