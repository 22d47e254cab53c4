/** The revisions of a key, a diff between any two, and restoring one. */

import { useMemo, useState } from "preact/hooks";
import { putUnchanged } from "../../api/changes";
import type { KeyValue } from "../../api/generated";
import { readKey, timesOf, type Version, versionsOf } from "../../api/keys";
import { authorsOf } from "../../api/log";
import { type Bytes, EMPTY } from "../../model/bytes";
import { moment } from "../../model/units";
import { formatted, modeOf, textOf } from "../../model/values";
import { t } from "../../strings";
import { Diff } from "../../ui/Code";
import { ask, notify } from "../../ui/dialogs";
import { useLoad } from "../../ui/hooks";
import { Badge, Table, Wait } from "../../ui/parts";
import { Reveal, useMasking } from "../../ui/secrets";
import { editable, keysChanged } from "./drafts";

const PAGE_VERSIONS = 20;

async function latestVersions(name: Bytes, most: number) {
  const versions: Version[] = [];
  const source = versionsOf(name);
  let step = await source.next();
  for (; !step.done && versions.length < most; step = await source.next()) versions.push(step.value);
  const times = await timesOf(versions.map(({ revision }) => revision));
  const authors = await authorsOf(name, versions.at(-1)?.revision ?? 0n, versions[0]?.revision ?? 0n);
  const rows = versions.map((version, index) => {
    const { time, user, note } = authors.get(version.revision) ?? {};
    return { ...version, timeMs: time ? Number(time) * 1000 : times[index], user, note };
  });
  return { rows, hasMore: !step.done, isCompacted: step.value === true };
}

const valueAt = async (name: Bytes, { readableAt }: Version) =>
  (readableAt && (await readKey(name, readableAt))?.value) || EMPTY;

export function History({ name, stored, mayWrite }: { name: Bytes; stored?: KeyValue; mayWrite: boolean }) {
  const [most, setMost] = useState(PAGE_VERSIONS);
  const [sides, setSides] = useState<{ left?: Version; right?: Version }>({});
  const [restored, setRestored] = useState(0);
  // It does not follow the key: one that changes often would be read again without end.
  const history = useLoad(() => latestVersions(name, most), [most, restored]);

  return (
    <Wait of={history}>
      {({ rows, hasMore, isCompacted }) => {
        const { left = rows[1] ?? rows[0], right = rows[0] } = sides;
        const seen = rows[0]?.readableAt ? rows[0].revision : 0n;
        const radio = (side: "left" | "right", row: Version, label: string) => (
          <input
            type="radio"
            name={side}
            aria-label={`${label} ${row.revision}`}
            checked={{ left, right }[side]?.revision === row.revision}
            onChange={() => setSides({ left, right, [side]: row })}
          />
        );
        const restore = (row: Version) =>
          askToRestore(name, row, seen, () => (setSides({}), setRestored(restored + 1)));
        return (
          <>
            {(stored?.mod_revision ?? 0n) !== seen && (
              <p class="note">
                {t("There are newer changes.")}
                <button onClick={history.reload}>{t("Refresh")}</button>
              </p>
            )}
            {left && right && <Comparison name={name} left={left} right={right} />}
            <Table
              label={t("History")}
              heads={[t("Revision"), t("Time"), t("User"), t("Note"), t("From"), t("To"), t("Action")]}
              items={rows}
              keyOf={(row) => String(row.revision)}
            >
              {(row) => [
                String(row.revision),
                row.timeMs ? moment(row.timeMs) : "–",
                row.user,
                row.note && <bdi class="long">{row.note}</bdi>,
                radio("left", row, t("From")),
                radio("right", row, t("To")),
                !row.readableAt ? (
                  <Badge tone="bad">{t("Deleted")}</Badge>
                ) : row.revision === seen ? (
                  <Badge>{t("Latest")}</Badge>
                ) : (
                  mayWrite && <button onClick={() => restore(row)}>{t("Restore this one")}</button>
                ),
              ]}
            </Table>
            {hasMore && <button onClick={() => setMost(2 * most)}>{t("Read older revisions")}</button>}
            {isCompacted && (
              <p class="quiet">{t("Older revisions, if there were any, have been compacted.")}</p>
            )}
          </>
        );
      }}
    </Wait>
  );
}

function Comparison({ name, left, right }: { name: Bytes; left: Version; right: Version }) {
  const values = useLoad(
    () => Promise.all([valueAt(name, left), valueAt(name, right)]),
    [left.revision, right.revision],
  );
  const masking = useMasking();
  const shown = useMemo(() => {
    const both = (values.value ?? [EMPTY, EMPTY]).map((value) => masking.value?.mask(name, value) ?? EMPTY);
    const isMasked = both.some((value, at) => value !== values.value?.[at]);
    const mode = both.some((value) => textOf(value, "text") === undefined)
      ? "hex"
      : modeOf(name, both[1] || both[0] || EMPTY);
    const texts = both.map((value) => editable(value, mode).text);
    const indented = texts.map((text) => formatted(text, mode));
    // Values that differ only in their layout must not look equal.
    return { mode, isMasked, texts: indented[0] === indented[1] ? texts : indented };
  }, [values.value, masking.value]);
  const side = ({ revision }: Version, text = "") => ({ label: `${t("Revision")} ${revision}`, text });
  return (
    <Wait of={values}>
      {() => (
        <Wait of={masking}>
          {() => (
            <>
              <Diff mode={shown.mode} left={side(left, shown.texts[0])} right={side(right, shown.texts[1])} />
              {shown.isMasked && (
                <div>
                  <Reveal />
                </div>
              )}
            </>
          )}
        </Wait>
      )}
    </Wait>
  );
}

function askToRestore(name: Bytes, version: Version, seen: bigint, onDone: () => void) {
  ask({
    title: t("Restore revision {revision}?", { revision: version.revision }),
    action: t("Restore"),
    children: <p>{t("Its value is put as a new revision. The key keeps the lease that it has now.")}</p>,
    async run() {
      const { succeeded, revision } = await putUnchanged(
        {
          key: name,
          value: await valueAt(name, version),
          seen,
        },
        `restore of revision ${version.revision}`,
      );
      onDone();
      if (!succeeded) throw new Error(t("A key has changed since the comparison."));
      keysChanged.value++;
      notify(t("Saved at revision {revision}.", { revision }));
    },
  });
}
