/** Dialogs and short messages. A dialog whose action fails stays open, with the error and all that was typed. */

import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { Cell } from "../model/cell";
import { t } from "../strings";
import { useCell } from "./hooks";
import { Problem } from "./parts";
import { place } from "./place";

export interface DialogProps {
  title: string;
  children: ComponentChildren;
  /** The label of the button that calls `run`; without one, the dialog only informs. */
  action?: string;
  isDangerous?: boolean;
  isWide?: boolean;
  /** Enter confirms at once. */
  isActionFocused?: boolean;
  /** The action is a step before the last one. */
  staysOpen?: boolean;
  /** `field` returns the value of an input by its name. */
  run?(field: (name: string) => string): Promise<unknown>;
  /** A second action. It does not need the fields that the first one requires. */
  other?: Pick<DialogProps, "action" | "run">;
  /** Without it, the dialog cannot be cancelled. */
  onClose?(): void;
}

export function Dialog({
  title,
  children,
  action,
  isDangerous,
  isWide,
  isActionFocused,
  staysOpen,
  run,
  other,
  onClose,
}: DialogProps) {
  const element = useRef<HTMLDialogElement>(null);
  const heading = useId();
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState<Error>();
  useLayoutEffect(() => {
    const dialog = element.current;
    dialog?.showModal();
    return () => dialog?.close(); // It returns the focus to where it was.
  }, []);

  async function submit(event: Event, chosen = run) {
    event.preventDefault();
    if (isBusy) return;
    const form = new FormData((event.target as Element).closest("form") ?? undefined);
    setBusy(true);
    setError(undefined);
    await chosen?.((name) => String(form.get(name) ?? "")).then(staysOpen ? undefined : onClose, setError);
    setBusy(false);
  }

  const closed = () => (onClose ? onClose() : element.current?.showModal());
  return (
    <dialog ref={element} class={isWide ? "wide" : ""} aria-labelledby={heading} onClose={closed}>
      <form onSubmit={submit}>
        <h2 id={heading}>{title}</h2>
        {children}
        <Problem error={error} />
        <div class="bar end">
          {isBusy && <progress aria-label={t("Working…")} />}
          {onClose && (
            <button type="button" onClick={onClose}>
              {action ? t("Cancel") : t("Close")}
            </button>
          )}
          {other && (
            <button type="button" onClick={(event) => submit(event, other.run)}>
              {other.action}
            </button>
          )}
          {action && (
            <button class={isDangerous ? "danger" : "primary"} autofocus={isActionFocused}>
              {action}
            </button>
          )}
        </div>
      </form>
    </dialog>
  );
}

const shown = new Cell<((onClose: () => void) => ComponentChildren) | undefined>(undefined);
const message = new Cell<{ text: string; isError: boolean; links?: ComponentChildren } | undefined>(
  undefined,
);
const MESSAGE_MS = 5000;

/** Show a dialog that has state of its own. */
export const show = (draw: (onClose: () => void) => ComponentChildren) => void (shown.value = draw);
export const ask = (props: DialogProps) => show((onClose) => <Dialog {...props} onClose={onClose} />);

/** Returns a function that adds links. The message then stays until it is dismissed, or the view changes. */
export function notify(text: string): (links: ComponentChildren) => void {
  const own = (message.value = { text, isError: false });
  setTimeout(() => message.value === own && (message.value = undefined), MESSAGE_MS);
  return (links) => void ((message.value ?? own) === own && (message.value = { ...own, links }));
}

place.subscribe(() => message.value?.links && (message.value = undefined));

/** It stays until it is dismissed. */
export const warn = (text: string) => void (message.value = { text, isError: true });

/** Run the action of a button. Its error stays visible until it is dismissed. */
export function act(action: () => Promise<unknown>): void {
  if (message.value?.isError) message.value = undefined;
  action().catch((error: Error) => warn(error.message));
}

export function Overlays() {
  const draw = useCell(shown);
  const told = useCell(message);
  return (
    <>
      {draw?.(() => shown.value === draw && (shown.value = undefined))}
      <div role="status" class="message">
        {told && (
          <p class={told.isError ? "note bad" : "note"}>
            {told.text}
            {told.links}
            {(told.isError || told.links) && (
              <button onClick={() => (message.value = undefined)}>{t("Close")}</button>
            )}
          </p>
        )}
      </div>
    </>
  );
}
