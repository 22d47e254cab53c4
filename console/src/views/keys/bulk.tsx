/** Dialogs for many keys at once: delete and export. Each shows what it will do before it does it. */

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { deleteUnchanged, previewKeys } from "../../api/changes";
import { readable, readAll } from "../../api/keys";
import { mustPropose } from "../../api/proposals";
import { type Bytes, escaped } from "../../model/bytes";
import { changeOf } from "../../model/changeSet";
import { fileOf } from "../../model/files";
import { INTERNAL, leftOut, withoutInternal } from "../../model/internalKeys";
import { MAX_PROPOSED_KEYS, RECORDS } from "../../model/constants";
import { below, describe, type Span, within } from "../../model/spans";
import { count } from "../../model/units";
import { t } from "../../strings";
import { Dialog, warn } from "../../ui/dialogs";
import { useLoad } from "../../ui/hooks";
import { download, NoteField, Table, Wait } from "../../ui/parts";
import { Changes } from "../../ui/ValueDiff";
import { UndoneWarning } from "../fleet/RolloutChanges";
import { named } from "../fleet/hosts";
import { notifyWritten } from "../fleet/saved";
import { keysChanged } from "./drafts";
import { submitProposal } from "./proposing";

const SHOWN_KEYS = 10;

interface Props {
  spans: Span[];
  onClose(): void;
}

function Spans({ marked, internal }: { marked: Span[]; internal: Bytes[] }) {
  const spans = marked.flatMap((span) => withoutInternal(span, internal)).flatMap(readable);
  const skipped = marked
    .flatMap((span) => leftOut(span, internal))
    .filter((each) => readable(below(each)).length);
  const prefixes = skipped.join(", ");
  // A folder is listed as it was chosen, and not as the ranges between its internal keys.
  const listed = marked.flatMap(readable).filter((each) => within(spans, each).length);
  return (
    <>
      <Table label={t("Keys")} heads={[t("Keys")]} items={listed} keyOf={describe}>
        {(span) => [<span class="literal">{describe(span)}</span>]}
      </Table>
      {prefixes && <p class="quiet">{t("Without the internal keys below {prefixes}.", { prefixes })}</p>}
    </>
  );
}

export function DeleteDialog({ spans: marked, onClose }: Props) {
  const spans = marked.flatMap((span) => withoutInternal(span)).flatMap(readable);
  const isProposal = mustPropose(spans.map(({ key }) => key));
  // A proposal names each key. One more than it can have makes it too large, instead of incomplete.
  const counted = useLoad(() => previewKeys(spans, isProposal ? MAX_PROPOSED_KEYS + 1 : SHOWN_KEYS), []);
  const deletions = useMemo(
    () => (counted.value?.first ?? []).map((kv) => changeOf(kv.key, undefined, kv)),
    [counted.value],
  );

  async function run(field: (name: string) => string) {
    if (!counted.value) throw new Error(t("The keys have not been counted yet."));
    if (isProposal) return submitProposal(deletions, field("note"));
    await deleteUnchanged(spans, counted.value.revision, field("note")).catch((error) => {
      counted.reload();
      throw error;
    });
    keysChanged.value++;
    notifyWritten(t("Deleted. The history has the value until the next compaction."), spans);
  }

  return (
    <Dialog
      title={t("Delete these keys?")}
      action={isProposal ? t("Propose") : t("Delete")}
      isDangerous
      isWide
      run={run}
      onClose={onClose}
    >
      <Spans marked={marked} internal={INTERNAL} />
      <Wait of={counted}>
        {(found) => (
          <>
            <p>{t("Keys to delete: {count}", { count: count(found.count) })}</p>
            <Changes changes={deletions} />
            {found.count > deletions.length && (
              <p>{t("and {count} more", { count: count(Number(found.count) - deletions.length) })}</p>
            )}
          </>
        )}
      </Wait>
      <UndoneWarning keys={marked.map(({ key }) => key)} />
      <NoteField />
    </Dialog>
  );
}

/** Returns a function that shows a number, and throws if the dialog has been closed. */
export function useProgress(): [number | undefined, (done: number) => void] {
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
  const spans = marked.flatMap((span) => withoutInternal(span, RECORDS)).flatMap(readable);
  const [done, onProgress] = useProgress();

  async function run() {
    const found = await readAll(spans, revision, onProgress);
    download(`keys-${found.revision}.json`, [fileOf(found.kvs.filter(({ lease }) => !lease))]);
    const leased = found.kvs.filter(({ lease }) => lease).map(({ key }) => escaped(key));
    if (leased.length)
      warn(
        t("Keys with a lease belong to running programs, and are left out: {keys}", { keys: named(leased) }),
      );
  }

  return (
    <Dialog title={t("Export")} action={t("Download")} run={run} onClose={onClose}>
      <p>{t("A JSON file with these keys at one revision, for Import or etcd-pyctl apply.")}</p>
      <Spans marked={marked} internal={RECORDS} />
      {done !== undefined && <p>{t("Keys read: {count}", { count: count(done) })}</p>}
    </Dialog>
  );
}
