/** Dialogs for many keys at once: delete, export, import. Each shows what it will do before it does it. */

import { useEffect, useRef, useState } from "preact/hooks";
import { countKeys, deleteUnchanged, differences, type Put, putAll } from "../../api/changes";
import { readable, readAll } from "../../api/keys";
import { join, toText, unescaped } from "../../model/bytes";
import { fileOf, pairsOf } from "../../model/files";
import { describe, type Span } from "../../model/spans";
import { count } from "../../model/units";
import { t } from "../../strings";
import { Dialog, notify } from "../../ui/dialogs";
import { useLoad } from "../../ui/hooks";
import { Badge, download, Field, Literal, NoteField, Problem, Table, Upload, Wait } from "../../ui/parts";
import { keysChanged } from "./drafts";

interface Props {
  spans: Span[];
  onClose(): void;
}

const Spans = ({ spans }: { spans: Span[] }) => (
  <Table label={t("Keys")} heads={[t("Keys")]} items={spans} keyOf={describe}>
    {(span) => [<span class="literal">{describe(span)}</span>]}
  </Table>
);

export function DeleteDialog({ spans: marked, onClose }: Props) {
  const spans = marked.flatMap(readable);
  const counted = useLoad(() => countKeys(spans), []);

  async function run(field: (name: string) => string) {
    if (!counted.value) throw new Error(t("The keys have not been counted yet."));
    await deleteUnchanged(spans, counted.value.revision, field("note")).catch((error) => {
      counted.reload();
      throw error;
    });
    keysChanged.value++;
    notify(t("Deleted. The history has the value until the next compaction."));
  }

  return (
    <Dialog title={t("Delete these keys?")} action={t("Delete")} isDangerous run={run} onClose={onClose}>
      <Spans spans={spans} />
      <Wait of={counted}>
        {(found) => <p>{t("Keys to delete: {count}", { count: count(found.count) })}</p>}
      </Wait>
      <NoteField />
    </Dialog>
  );
}

/** Returns a function that shows a number, and throws if the dialog has been closed. */
function useProgress(): [number | undefined, (done: number) => void] {
  const [done, setDone] = useState<number>();
  const isClosed = useRef(false);
  useEffect(() => () => void (isClosed.current = true), []);
  return [
    done,
    (number) => {
      if (isClosed.current) throw new Error(t("Cancelled."));
      setDone(number);
    },
  ];
}

export function ExportDialog({ spans: marked, revision, onClose }: Props & { revision: bigint }) {
  const spans = marked.flatMap(readable);
  const [done, onProgress] = useProgress();

  async function run() {
    const found = await readAll(spans, revision, onProgress);
    download(`keys-${found.revision}.json`, [fileOf(found.kvs)]);
  }

  return (
    <Dialog title={t("Export")} action={t("Download")} run={run} onClose={onClose}>
      <p>{t("A JSON file with these keys at one revision, for Import or etcd-pyctl apply.")}</p>
      <Spans spans={spans} />
      {done !== undefined && <p>{t("Keys read: {count}", { count: count(done) })}</p>}
    </Dialog>
  );
}

export function ImportDialog({ onClose }: { onClose(): void }) {
  const [text, setText] = useState("");
  const [prefix, setPrefix] = useState("");
  const [puts, setPuts] = useState<Put[]>();
  const [problem, setProblem] = useState("");
  const [done, onProgress] = useProgress();

  async function compare() {
    const pairs = pairsOf(text).map(({ key, value }) => ({ key: join(unescaped(prefix), key), value }));
    setPuts(await differences(pairs));
  }

  async function write(all: Put[], note: string) {
    try {
      await putAll(all, onProgress, note);
      notify(t("Keys written: {done} of {total}.", { done: all.length, total: all.length }));
    } catch (error) {
      setPuts(undefined);
      notify((error as Error).message); // The dialog may have been closed.
      throw error;
    } finally {
      keysChanged.value++;
    }
  }

  return (
    <Dialog
      title={t("Import")}
      action={puts ? t("Write") : t("Compare")}
      isWide
      staysOpen={!puts}
      run={(field) => (puts ? write(puts, field("note")) : compare())}
      onClose={onClose}
    >
      <Field label={t("Keys and values, as one mapping in JSON or YAML")}>
        <textarea
          rows={8}
          spellcheck={false}
          placeholder="/app/port: 8080"
          value={text}
          onInput={(event) => (setText(event.currentTarget.value), setPuts(undefined))}
        />
      </Field>
      <div class="bar">
        <Field label={t("Put before each key")}>
          <input
            value={prefix}
            onInput={(event) => (setPrefix(event.currentTarget.value), setPuts(undefined))}
          />
        </Field>
        <NoteField />
        <Upload
          label={t("Upload")}
          onFile={(content) => {
            const found = toText(content);
            setProblem(found === undefined ? t("The file is not UTF-8.") : "");
            setText(found ?? text);
            setPuts(undefined);
          }}
        />
      </div>
      <Problem error={problem} />
      {puts && (
        <Table
          label={t("Changes")}
          heads={[t("Change"), t("Key"), t("New value")]}
          items={puts}
          keyOf={(put) => put.key}
          empty={t("The store has these values already.")}
        >
          {({ key, value, seen }) => [
            <Badge tone={seen ? "warn" : "good"}>{seen ? t("replaced") : t("new")}</Badge>,
            <Literal of={key} />,
            <Literal of={value} most={100} />,
          ]}
        </Table>
      )}
      {puts && done !== undefined && (
        <p>{t("Keys written: {done} of {total}.", { done, total: puts.length })}</p>
      )}
    </Dialog>
  );
}
