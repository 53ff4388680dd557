// The dialog before an action: a confirmation or a form.
import { useSignal } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import {
  noticeOf,
  notify,
  opened,
  OverridableError,
  start,
  type Action,
  type Confirmation,
  type Field,
  type Form,
} from "../actions/action";
import { runTrial, type Trial } from "../actions/trial";
import { CallError } from "../api/client";
import { refreshAll, STALE, useLive } from "../api/live";
import { number } from "../text/format";
import { ErrorBox } from "./layout";
import { Modal } from "./modal";
import { StateIcon } from "./state";
import { Command, LongKey, Message } from "./text";

export function ActionDialog() {
  const action = opened.value;
  if (action && "fields" in action) return <FormDialog form={action} />;
  // An override replaces an open dialog, and must not inherit its state.
  return action?.confirm ? <ConfirmDialog key={action.command} action={action} confirm={action.confirm} /> : null;
}

/** Returns a controller that is aborted when the dialog closes. */
function useAbort() {
  const controller = useRef(new AbortController()).current;
  useEffect(() => () => controller.abort(), []);
  return controller;
}

interface FrameProps extends Pick<Action, "tone" | "command" | "run"> {
  title: string;
  button: string;
  extraButton?: ComponentChildren;
  isDisabled?: boolean;
  children: ComponentChildren;
}

function Frame({ title, button, tone = "primary", command, run, extraButton, isDisabled, children }: FrameProps) {
  /** How many jobs are done; `undefined` while the action isn't running. */
  const done = useSignal<number | undefined>(undefined);
  const error = useSignal<Error | undefined>(undefined);
  const { signal } = useAbort();
  const close = () => (opened.value = undefined);
  const submit = async (event: Event) => {
    event.preventDefault();
    done.value = 0;
    error.value = undefined;
    try {
      notify(noticeOf(await run({ onDone: (count) => (done.value = count), signal })));
      if (!signal.aborted) close();
    } catch (caught) {
      error.value = caught as Error;
      if (signal.aborted) notify({ text: error.value.message, isError: true });
      else if (caught instanceof OverridableError) await start(caught.override);
    }
    done.value = undefined;
    await refreshAll();
  };
  const isRunning = done.value !== undefined;
  return (
    <Modal label={title} class="action-dialog" isSticky onClose={close}>
      <form onSubmit={submit}>
        <h2>{title}</h2>
        {children}
        <ErrorBox error={error.value} />
        <div class="buttons">
          {!isRunning && extraButton}
          <button type="button" class="button" onClick={close}>
            {done.value ? "Stop" : "Close"}
          </button>
          <button class={`button ${tone}`} disabled={isRunning || isDisabled}>
            {done.value ? `${number(done.value)} done…` : button}
          </button>
        </div>
        <Command text={command} />
      </form>
    </Modal>
  );
}

function ConfirmDialog({ action, confirm }: { action: Action; confirm: Confirmation }) {
  const { title, text, error, refusal, names, consent, button, trial } = confirm;
  const hasConsent = useSignal(!consent);
  const outcome = useSignal<Trial | undefined>(undefined);
  const isOneTried = useSignal(false);
  const { signal } = useAbort();
  const tryOne = (workId: string) =>
    runTrial(
      workId,
      (next) => (outcome.value = next),
      () => (isOneTried.value = true),
      signal,
    ).catch(({ message }: Error) => (outcome.value = { state: "failed", text: `couldn't be checked: ${message}` }));
  const trialButton = trial && !outcome.value && (
    <button type="button" class="button left" onClick={() => tryOne(trial.workId)}>
      Try one first
    </button>
  );
  const { button: label, run } = trial && isOneTried.value ? trial : { button, run: action.run };
  return (
    <Frame
      title={title}
      button={label}
      tone={action.tone}
      command={action.command}
      run={run}
      extraButton={trialButton}
      isDisabled={!hasConsent.value}
    >
      {refusal && (
        <p class="error-box" role="alert">
          <Message text={refusal} />
        </p>
      )}
      {error && <p class="error-line">{error}</p>}
      <p class="soft">{text}</p>
      {names && (
        <ul class="names" tabIndex={0}>
          {names.map((name) => (
            <li key={name}>
              <LongKey text={name} />
            </li>
          ))}
        </ul>
      )}
      {consent && (
        <label class="consent">
          <input type="checkbox" checked={hasConsent.value} onChange={({ currentTarget }) => (hasConsent.value = currentTarget.checked)} />
          {consent}
        </label>
      )}
      {outcome.value && (
        <p class="trial" role="status">
          <StateIcon state={outcome.value.state} />
          <span>
            <code>{trial?.workId}</code> <Message text={outcome.value.text} />
          </span>
        </p>
      )}
    </Frame>
  );
}

function FormDialog({ form }: { form: Form }) {
  const fields = Object.entries(form.fields);
  const [values, setValues] = useState(() =>
    Object.fromEntries(fields.map(([name, { value }]) => [name, typeof value === "function" ? value() : String(value ?? "")])),
  );
  const toAction = () => form.toAction(Object.fromEntries(Object.entries(values).map(([name, value]) => [name, value.trim()])));
  let command = "";
  try {
    if (fields.every(([name, { isRequired }]) => !isRequired || values[name])) command = toAction().command;
  } catch {
    // The error shows when the user submits the form, not while they type.
  }
  const run: Action["run"] = async (progress) => {
    try {
      return await toAction().run(progress);
    } catch (error) {
      if (error instanceof CallError) error.message = withLabels(error.message, form);
      throw error;
    }
  };
  return (
    <Frame title={form.title} button={form.button} command={command} run={run}>
      <div class="form-fields">
        {fields.map(([name, field]) => (
          <div key={name} class={field.kind}>
            <label for={`field-${name}`}>{field.label}</label>
            <Input
              id={`field-${name}`}
              field={field}
              value={values[name] ?? ""}
              onInput={(value) => setValues((old) => ({ ...old, [name]: value }))}
            />
          </div>
        ))}
      </div>
    </Frame>
  );
}

/** Replaces the API's names in a server's message, such as `job.work_type`, with the labels of the form's fields. */
function withLabels(message: string, { fields }: Form): string {
  return message.replace(/`(?:\w+\.)?(\w+)`/g, (quoted, apiName: string) => {
    const found = Object.entries(fields).find(([name, { apiNames = [] }]) => [name, ...apiNames].includes(apiName));
    return found ? `“${found[1].label}”` : quoted;
  });
}

function Input({ id, field, value, onInput }: { id: string; field: Field; value: string; onInput: (value: string) => void }) {
  const { kind, options, placeholder, isRequired } = field;
  const queues = useLive("GET /queues", { limit: 1_000, ...STALE }, { everyMs: 60_000, isEnabled: kind === "queue" }).data?.queues;
  const common = {
    id,
    value,
    required: isRequired,
    onInput: (event: { currentTarget: { value: string } }) => onInput(event.currentTarget.value),
  };
  if (options)
    return (
      <select {...common}>
        {Object.entries(options).map(([option, label]) => (
          <option key={option} value={option}>
            {label}
          </option>
        ))}
      </select>
    );
  if (kind === "json") return <textarea {...common} rows={7} spellcheck={false} />;
  // With `type="number"`, the browser would drop letters as they are typed, so that `10k` would be 10.
  if (kind === "number") return <input {...common} type="text" inputMode="numeric" placeholder={placeholder} autocomplete="off" />;
  if (kind !== "queue") return <input {...common} type="text" placeholder={placeholder} disabled={kind === "fixed"} autocomplete="off" />;
  return (
    <>
      <input {...common} type="text" list="queue-names" placeholder={placeholder} autocomplete="off" />
      <datalist id="queue-names">
        {queues?.map(({ queue }) => (
          <option key={queue} value={queue} />
        ))}
      </datalist>
    </>
  );
}
