import { useSignal } from "@preact/signals";
import { start, type AnyAction } from "../actions/action";
import { isAllowed } from "../api/status";

/** The button of an action, if the user may run it. Its tooltip is the command that does the same. */
export function ActionButton({ action, label = action.label }: { action: AnyAction; label?: string }) {
  const isBusy = useSignal(false);
  if (!isAllowed(action.requires)) return null;
  const press = async () => {
    if (isBusy.value) return;
    isBusy.value = true;
    await start(action);
    isBusy.value = false;
  };
  return (
    <button
      type="button"
      class={`button ${action.tone ?? ""}`}
      aria-busy={isBusy.value}
      title={"command" in action ? action.command : undefined}
      onClick={press}
    >
      {label}
    </button>
  );
}
