/** Small components that the views share. Text from the store is only ever the content of a text node. */

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { type Bytes, escaped, fromArray, slice } from "../model/bytes";
import { count } from "../model/units";
import { t } from "../strings";
import type { Loaded } from "./hooks";

export const Problem = ({ error }: { error?: Error | string }) =>
  error ? (
    <p role="alert" class="note bad">
      {typeof error === "string" ? error : error.message}
    </p>
  ) : null;

/** Terms, each with its value. `hasFocus`: a dialog opens here, and not at its first button. */
export const Facts = ({ facts, hasFocus }: { facts: ComponentChildren[][]; hasFocus?: boolean }) => (
  <dl class="facts" tabIndex={hasFocus ? -1 : undefined} autofocus={hasFocus}>
    {facts.map(([term, fact]) => (
      <div>
        <dt>{term}</dt>
        <dd>{fact}</dd>
      </div>
    ))}
  </dl>
);

/** The children, once the value has been loaded. */
export function Wait<T>({ of, children }: { of: Loaded<T>; children: (value: T) => ComponentChildren }) {
  if (of.value !== undefined) return <>{children(of.value)}</>;
  if (!of.error) return <p class="quiet">{t("Loading…")}</p>;
  return (
    <p role="alert" class="note bad">
      {of.error.message}
      <button type="button" onClick={of.reload}>
        {t("Try again")}
      </button>
    </p>
  );
}

/** Bytes on one line, cut after `most`. Text that runs from right to left does not affect its surroundings. */
export const Literal = ({ of, most = 500 }: { of: Bytes; most?: number }) => (
  <bdi class="literal" dir="ltr">
    {escaped(slice(of, 0, most))}
    {of.length > most && "…"}
  </bdi>
);

export type Tone = "good" | "warn" | "bad" | "plain";

export const Badge = ({ tone = "plain", children }: { tone?: Tone; children: ComponentChildren }) => (
  <span class={`badge ${tone}`}>{children}</span>
);

export const Field = ({ label, children }: { label: string; children: ComponentChildren }) => (
  <label class="field">
    <span>{label}</span>
    {children}
  </label>
);

/** In a dialog: why a change is made. */
export const NoteField = ({ suggestion }: { suggestion?: string }) => (
  <Field label={t("Note")}>
    <input name="note" defaultValue={suggestion} />
  </Field>
);

export function Section(props: { title: string; actions?: ComponentChildren; children: ComponentChildren }) {
  return (
    <section class="card">
      <div class="bar">
        <h2 class="grow">{props.title}</h2>
        {props.actions}
      </div>
      {props.children}
    </section>
  );
}

const PAGE_ROWS = 100;

interface TableProps<T> {
  label: string;
  heads: string[];
  items: T[];
  /** The cells of a row. */
  children(item: T): ComponentChildren[];
  keyOf(item: T): string;
  empty?: string;
}

/** Draws PAGE_ROWS rows, and more on request. On a telephone the cells of a row wrap, each under its head. */
export function Table<T>({ label, heads, items, children, keyOf, empty }: TableProps<T>) {
  const [most, setMost] = useState(PAGE_ROWS);
  if (!items.length) return <p class="quiet">{empty ?? t("None.")}</p>;
  return (
    <div class="scroll" tabIndex={0} role="region" aria-label={label}>
      <table>
        <thead>
          <tr>
            {heads.map((head) => (
              <th>{head}</th>
            ))}
          </tr>
        </thead>
        <tbody>
          {items.slice(0, most).map((item) => (
            <tr key={keyOf(item)}>
              {children(item).map((cell, at) => (
                <td data-head={heads[at]}>{cell}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      {items.length > most && (
        <button type="button" onClick={() => setMost(most + PAGE_ROWS)}>
          {t("Show more ({count} left)", { count: count(items.length - most) })}
        </button>
      )}
    </div>
  );
}

/** An input that reports its text on Enter, or when it loses the focus. */
export function Setting(props: {
  label: string;
  value: string;
  onSet(text: string): void;
  size?: number;
  isSearch?: boolean;
  hint?: string;
}) {
  return (
    <Field label={props.label}>
      {/* Uncontrolled, so that a redraw does not undo what has been typed. */}
      <input
        ref={(input) => {
          if (input && input.dataset.set !== props.value) input.value = input.dataset.set = props.value;
        }}
        id={props.isSearch ? "search" : undefined}
        size={props.size}
        placeholder={props.hint}
        spellcheck={false}
        autocapitalize="off"
        onBlur={({ currentTarget: { value } }) => value !== props.value && props.onSet(value)}
        onKeyDown={(event) => event.key === "Enter" && props.onSet(event.currentTarget.value)}
      />
    </Field>
  );
}

export function Upload({ label, onFile }: { label: string; onFile(content: Bytes, name: string): void }) {
  async function chosen(input: HTMLInputElement) {
    const file = input.files?.[0];
    if (file) onFile(fromArray(new Uint8Array(await file.arrayBuffer())), file.name);
    input.value = "";
  }
  return (
    <label class="button">
      {label}
      <input type="file" class="unseen" onChange={(event) => chosen(event.currentTarget)} />
    </label>
  );
}

const DOWNLOAD_START_MS = 60_000;

export function download(name: string, parts: BlobPart[]): void {
  // With this type, a browser does not show a value as a page.
  const href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_START_MS);
}
