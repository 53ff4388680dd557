import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";

interface Props {
  label: string;
  class: string;
  /** Keeps the dialog open after a click beside it, so that input isn't lost. */
  isSticky?: boolean;
  onClose: () => void;
  children: ComponentChildren;
}

/** A dialog that is open while it is rendered. The browser keeps the focus inside, and closes it on Escape. */
export function Modal({ label, class: name, isSticky, onClose, children }: Props) {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const element = dialog.current;
    element?.showModal();
    // Closing returns the focus to the button that opened the dialog.
    return () => element?.close();
  }, []);
  return (
    <dialog
      ref={dialog}
      class={name}
      aria-label={label}
      onCancel={onClose}
      onClick={({ target }) => target === dialog.current && !isSticky && onClose()}
    >
      {children}
    </dialog>
  );
}
