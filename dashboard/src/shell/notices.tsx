import { dismiss, notices, start } from "../actions/action";
import { Icon } from "../ui/icon";

/** The results of the latest actions. */
export function Notices() {
  return (
    <div class="notices" role="status">
      {notices.value.map((notice) => {
        const { text, isError, undo } = notice;
        return (
          <p key={notice}>
            <Icon name={isError ? "close" : "done"} />
            <span>{text}</span>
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
