// The first click of a double click may relabel its button, move its row, or open or close a dialog. The second click would then
// press something that the user hasn't read.

const INTERVAL_MS = 500;
const DISTANCE_MAX = 8;

let lastPress: MouseEvent | undefined;

function isSecondClick({ timeStamp, clientX, clientY, detail }: MouseEvent): boolean {
  if (!lastPress) return false;
  const isNear = Math.hypot(clientX - lastPress.clientX, clientY - lastPress.clientY) <= DISTANCE_MAX;
  // `detail` counts clicks by the system's own interval, which may be longer.
  return isNear && (detail > 1 || timeStamp - lastPress.timeStamp < INTERVAL_MS);
}

/** Drops the second click of each double click on a button. */
export function ignoreDoubleClicks() {
  const onClick = (event: MouseEvent) => {
    const isFromKeyboard = event.detail === 0;
    if (isFromKeyboard) return;

    if (isSecondClick(event)) {
      event.preventDefault();
      event.stopPropagation();
    } else {
      lastPress = (event.target as Element).closest("button.button, button.link") ? event : undefined;
    }
  };
  addEventListener("click", onClick, { capture: true });
}
