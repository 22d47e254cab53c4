/**
 * Values in CodeMirror. It is put into a shadow root, where it adds its styles as objects: the <style> element
 * that it would add to the document is forbidden by the Content-Security-Policy.
 */

import { history, historyKeymap, standardKeymap } from "@codemirror/commands";
import { json } from "@codemirror/lang-json";
import { yaml } from "@codemirror/lang-yaml";
import { foldGutter, foldKeymap, HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { MergeView } from "@codemirror/merge";
import { EditorState, type Extension } from "@codemirror/state";
import { EditorView, highlightSpecialChars, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { useLayoutEffect, useRef } from "preact/hooks";
import type { Mode } from "../model/values";
import { t } from "../strings";

const COLOURS = HighlightStyle.define([
  { tag: tags.propertyName, color: "var(--accent)" },
  { tag: tags.string, color: "var(--good)" },
  { tag: [tags.number, tags.bool, tags.null], color: "var(--warn)" },
  { tag: tags.comment, color: "var(--quiet)" },
]);

const LOOK = EditorView.theme({
  "&": { color: "var(--text)", fontSize: "13px" },
  "&.cm-focused": { outline: "2px solid var(--accent)", outlineOffset: "-2px" },
  ".cm-scroller": { fontFamily: "var(--mono)", maxHeight: "var(--code-height)" },
  ".cm-content": { caretColor: "var(--text)", minHeight: "7em" },
  ".cm-gutters": { color: "var(--quiet)", backgroundColor: "var(--page)", borderColor: "var(--line)" },
  ".cm-specialChar": { color: "var(--bad)" },
  ".cm-foldPlaceholder, .cm-collapsedLines": { color: "var(--quiet)", background: "var(--page)" },
  "&.cm-merge-a .cm-changedLine": { backgroundColor: "var(--bad-back)" },
  "&.cm-merge-b .cm-changedLine": { backgroundColor: "var(--good-back)" },
});

/** CRLF if each line ends so. In any other text a CR is a character, so that no byte changes unasked. */
const lineEndOf = (text: string) => (text.includes("\r\n") && !/(?<!\r)\n/.test(text) ? "\r\n" : "\n");

function extensions(mode: Mode, label: string, isReadOnly: boolean, lineEnd = "\n"): Extension[] {
  return [
    EditorState.lineSeparator.of(lineEnd),
    EditorState.readOnly.of(isReadOnly),
    EditorView.contentAttributes.of({ "aria-label": label, tabindex: "0" }),
    EditorView.lineWrapping,
    LOOK,
    lineNumbers(),
    highlightSpecialChars(),
    history(),
    keymap.of([...standardKeymap, ...historyKeymap, ...foldKeymap]),
    mode === "json" || mode === "yaml"
      ? [{ json, yaml }[mode](), foldGutter(), syntaxHighlighting(COLOURS)]
      : [],
  ];
}

const rootOf = (host: HTMLElement) => host.shadowRoot ?? host.attachShadow({ mode: "open" });

/** Without `onChange` it is read-only. */
export function Code({
  text,
  mode,
  label,
  onChange,
}: {
  text: string;
  mode: Mode;
  label: string;
  onChange?(text: string): void;
}) {
  const host = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView | undefined>(undefined);
  const latest = useRef({ text, onChange });
  latest.current.onChange = onChange;
  // Only a text from outside changes it, not the deletion of the last line break.
  const ending = useRef(lineEndOf(text));
  if (text !== latest.current.text) ending.current = lineEndOf(text);
  const lineEnd = ending.current;

  useLayoutEffect(() => {
    const root = rootOf(host.current as HTMLElement);
    const changes = EditorView.updateListener.of(({ docChanged, state, transactions }) => {
      if (!docChanged || transactions.some((each) => each.isUserEvent("outside"))) return;
      latest.current.text = state.sliceDoc();
      latest.current.onChange?.(latest.current.text);
    });
    const pasting = EditorView.clipboardInputFilter.of((pasted) =>
      lineEnd === "\n" ? pasted : pasted.replace(/\r?\n/g, lineEnd),
    );
    latest.current.text = text;
    view.current = new EditorView({
      doc: text,
      extensions: [extensions(mode, label, !onChange, lineEnd), pasting, changes],
      parent: root,
      root,
    });
    return () => view.current?.destroy();
  }, [mode, label, !onChange, lineEnd]);

  useLayoutEffect(() => {
    if (text === latest.current.text) return;
    latest.current.text = text;
    const changes = { from: 0, to: view.current?.state.doc.length, insert: text };
    view.current?.dispatch({ changes, userEvent: "outside" });
  }, [text]);

  return <div class="code" ref={host} />;
}

export interface Side {
  label: string;
  text: string;
}

const COMPACT = EditorView.theme({
  "& .cm-scroller .cm-content": { minHeight: "0" },
  // Many fonts lack the signs that stand there.
  "& .cm-content .cm-collapsedLines::before, & .cm-content .cm-collapsedLines::after": { content: "none" },
});
const LONGEST_DIFF_MS = 500;

export function Diff({ left, right, mode }: { left: Side; right: Side; mode: Mode }) {
  const host = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    const root = rootOf(host.current as HTMLElement);
    const side = ({ text, label }: Side) => ({
      doc: text,
      extensions: [
        COMPACT,
        EditorState.phrases.of({ "$ unchanged lines": t("$ unchanged lines") }),
        extensions(mode, label, true),
      ],
    });
    const view = new MergeView({
      a: side(left),
      b: side(right),
      parent: root,
      root,
      collapseUnchanged: { margin: 3, minSize: 4 },
      diffConfig: { scanLimit: 2000, timeout: LONGEST_DIFF_MS },
    });
    view.dom.style.maxHeight = "var(--code-height)";
    return () => view.destroy();
  }, [left.text, left.label, right.text, right.label, mode]);
  return (
    <div>
      <div class="halves quiet" aria-hidden>
        <span>{left.label}</span>
        <span>{right.label}</span>
      </div>
      <div class="code" ref={host} />
    </div>
  );
}
