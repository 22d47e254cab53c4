/** Dialogs for compaction, backups and alarms. */

import { useEffect, useState } from "preact/hooks";
import { call, stream } from "../../api/gateway";
import type { AlarmMember } from "../../api/generated";
import { toArray } from "../../model/bytes";
import { moment, size } from "../../model/units";
import { t } from "../../strings";
import { ask, Dialog, notify, show } from "../../ui/dialogs";
import { download, Field } from "../../ui/parts";

export function askToCompact(revision?: bigint) {
  ask({
    title: t("Compact the history"),
    action: t("Compact"),
    isDangerous: true,
    children: (
      <>
        <p>{t("Values that were replaced or deleted before this revision are permanently deleted.")}</p>
        <Field label={t("Revision")}>
          <input name="revision" type="number" min={1} required defaultValue={String(revision ?? "")} />
        </Field>
      </>
    ),
    run: (field) =>
      call("Compact", { revision: BigInt(field("revision")) }).then(() => notify(t("Compacted."))),
  });
}

export function askToDisarm({ memberID, alarm }: AlarmMember, onDone: () => void) {
  ask({
    title: t("Disarm the alarm {alarm}?", { alarm }),
    action: t("Disarm"),
    isDangerous: true,
    children: (
      <p>
        {alarm === "NOSPACE"
          ? t("Compact and defragment first, or it is raised again.")
          : t("Replace the damaged member first, or it serves wrong data.")}
      </p>
    ),
    run: () => call("Alarm", { action: "DEACTIVATE", memberID, alarm }).then(onDone),
  });
}

export const askForBackup = () => show((onClose) => <BackupDialog onClose={onClose} />);

const DIGEST_BYTES = 32;

function BackupDialog({ onClose }: { onClose(): void }) {
  const [receivedBytes, setReceived] = useState(0);
  const [closing] = useState(() => new AbortController());
  useEffect(() => () => closing.abort(), []);

  async function run() {
    // Blobs, which a browser moves to its disk when they get large.
    const parts: Blob[] = [];
    let [totalBytes, isComplete] = [0, false];
    for await (const { blob, remaining_bytes } of stream("Snapshot", {}, closing.signal)) {
      parts.push(new Blob([toArray(blob)]));
      setReceived((totalBytes += blob.length));
      isComplete = remaining_bytes === 0n && blob.length === DIGEST_BYTES;
    }
    if (!isComplete) throw new Error(t("The snapshot is incomplete."));
    download(`etcd-py-${moment(Date.now()).replace(/\D/g, "")}.db`, parts);
  }

  return (
    <Dialog title={t("Back up now")} action={t("Download")} run={run} onClose={onClose}>
      <p>
        {t("A snapshot of all keys, leases and users, for etcd-pyutl snapshot restore. It is not encrypted.")}
      </p>
      {receivedBytes > 0 && <p>{size(receivedBytes)}</p>}
    </Dialog>
  );
}
