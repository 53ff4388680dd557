import { dismiss, notices, start } from "../actions/action";
import { Icon } from "../ui/icon";

/** The results of the latest actions. */
export function Notices() {
  return (
    <div class="notices" role="status">
      {notices.value.map((notice) => {
        const { text, isError, isWarning, undo } = notice;
        return (
          <p key={notice}>
            <Icon name={isError || isWarning ? "close" : "done"} />
            <span>{text}</span>
            {isWarning && (
              <button type="button" class="link" onClick={() => dismiss(notice)}>
                Dismiss
              </button>
            )}
            {undo && (
              <button
                type="button"
                class="link"
                onClick={() => {
                  dismiss(notice);
                  void start({ ...undo, undo: undefined });
                }}
              >
                Undo
              </button>
            )}
          </p>
        );
      })}
    </div>
  );
}
