/** The revisions of a key, a diff between any two, and restoring one. */

import { useState } from "preact/hooks";
import { check, write } from "../../api/changeSet";
import type { KeyValue } from "../../api/generated";
import { readKey, timesOf, type Version, versionsOf } from "../../api/keys";
import { authorsOf } from "../../api/log";
import { mustPropose } from "../../api/proposals";
import type { Bytes } from "../../model/bytes";
import { changeOf } from "../../model/changeSet";
import { single } from "../../model/spans";
import { moment } from "../../model/units";
import { t } from "../../strings";
import { act, ask } from "../../ui/dialogs";
import { useLoad } from "../../ui/hooks";
import { Badge, NoteField, Table, Wait } from "../../ui/parts";
import { Reach } from "../../ui/Reach";
import { Changes, ValueDiff } from "../../ui/ValueDiff";
import { UndoneWarning } from "../fleet/RolloutChanges";
import { notifySaved } from "../fleet/saved";
import { keysChanged } from "./drafts";
import { askToPropose } from "./proposing";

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
  return { rows, hasMore: !step.done };
}

const valueAt = async (name: Bytes, { readableAt }: Version) =>
  readableAt ? (await readKey(name, readableAt))?.value : undefined;

export function History({ name, stored, mayChange }: { name: Bytes; stored?: KeyValue; mayChange: boolean }) {
  const [most, setMost] = useState(PAGE_VERSIONS);
  const [sides, setSides] = useState<{ left?: Version; right?: Version }>({});
  const [restored, setRestored] = useState(0);
  // It does not follow the key: one that changes often would be read again without end.
  const history = useLoad(() => latestVersions(name, most), [most, restored]);

  return (
    <Wait of={history}>
      {({ rows, hasMore }) => {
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
          act(() => askToRestore(name, row, () => (setSides({}), setRestored(restored + 1))));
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
                  mayChange && <button onClick={() => restore(row)}>{t("Restore this one")}</button>
                ),
              ]}
            </Table>
            {hasMore && <button onClick={() => setMost(2 * most)}>{t("Read older revisions")}</button>}
            {!hasMore && <Reach span={single(name)} after={rows} />}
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
  const side = ({ revision }: Version, value?: Bytes) => ({ label: `${t("Revision")} ${revision}`, value });
  return (
    <Wait of={values}>
      {([before, after]) => <ValueDiff name={name} left={side(left, before)} right={side(right, after)} />}
    </Wait>
  );
}

async function askToRestore(name: Bytes, version: Version, onDone: () => void) {
  const [value, now] = await Promise.all([valueAt(name, version), readKey(name)]);
  const changes = [changeOf(name, value, now)];
  await check(changes);
  const suggestion = `restore of revision ${version.revision}`;
  if (mustPropose([name])) return askToPropose(changes, suggestion);
  ask({
    title: t("Restore revision {revision}?", { revision: version.revision }),
    action: t("Restore"),
    isWide: true,
    children: (
      <>
        <p>{t("Its value is put as a new revision. The key keeps the lease that it has now.")}</p>
        <Changes changes={changes} />
        <UndoneWarning keys={changes.map(({ key }) => key)} />
        <NoteField suggestion={suggestion} />
      </>
    ),
    async run(field) {
      const revision = await write(changes, { note: field("note") }).finally(onDone);
      keysChanged.value++;
      notifySaved(revision, changes);
    },
  });
}
