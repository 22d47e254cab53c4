/** The latest changes that the user may read, without etcd-py's internal keys; and undoing one. */

import { writeAll } from "../../api/changeSet";
import { user } from "../../api/identity";
import type { Change } from "../../api/generated";
import { latestChanges, MOST_LISTED } from "../../api/log";
import { mayWrite, mustPropose } from "../../api/proposals";
import { inquire, received, type SentChange } from "../../api/questions";
import type { Bytes } from "../../model/bytes";
import { INTERNAL } from "../../model/internalKeys";
import { below, without } from "../../model/spans";
import { count, moment } from "../../model/units";
import { t } from "../../strings";
import { Dialog, show } from "../../ui/dialogs";
import { useCell, useLoad } from "../../ui/hooks";
import { Literal, NoteField, Problem, Section, Table, Wait } from "../../ui/parts";
import { keyLink } from "../../ui/place";
import { Reach } from "../../ui/Reach";
import { Changes, SeveralTransactions } from "../../ui/ValueDiff";
import { UndoneWarning } from "../fleet/RolloutChanges";
import { agentsPrefixes } from "../fleet/hosts";
import { notifySaved } from "../fleet/saved";
import { keysChanged } from "../keys/drafts";
import { submitProposal } from "../keys/proposing";

const SHOWN_CHANGES = 20;
const SHOWN_KEYS = 3;

function mayRevert({ events }: Change): boolean {
  const keys = events.map(({ kv }) => kv.key);
  return mayWrite(keys) || mustPropose(keys);
}

const ordinarySpans = () => [...INTERNAL, ...agentsPrefixes()].map(below).reduce(without, user().readable);

export function LatestChanges() {
  const spans = ordinarySpans();
  const changes = useLoad(() => latestChanges(spans, SHOWN_CHANGES), [useCell(keysChanged)]);
  const askToRevert = ({ revision }: Change) =>
    show((onClose) => <RevertDialog revisions={[revision]} onClose={onClose} />);
  return (
    <Section title={t("Latest changes")} actions={<button onClick={changes.reload}>{t("Refresh")}</button>}>
      <Wait of={changes}>
        {(found) => (
          <Table
            label={t("Latest changes")}
            heads={[t("Revision"), t("Time"), t("User"), t("Keys"), t("Note"), t("Action")]}
            items={found}
            keyOf={({ revision }) => String(revision)}
          >
            {(change) => [
              String(change.revision),
              change.time > 0n && moment(Number(change.time) * 1000),
              change.user,
              <ChangedKeys change={change} />,
              change.note && <bdi class="long">{change.note}</bdi>,
              mayRevert(change) && <button onClick={() => askToRevert(change)}>{t("Revert")}</button>,
            ]}
          </Table>
        )}
      </Wait>
      {changes.value && spans[0] && <Reach span={spans[0]} after={changes.value} />}
    </Section>
  );
}

function ChangedKeys({ change: { events } }: { change: Change }) {
  const more = count(events.length - SHOWN_KEYS) + (events.length > MOST_LISTED ? "+" : "");
  return (
    <div class="stack">
      {events
        .slice(-SHOWN_KEYS)
        .reverse()
        .map(({ type, kv }) => (
          <a href={keyLink(kv.key)}>
            {type === "DELETE" ? (
              <del>
                <Literal of={kv.key} />
              </del>
            ) : (
              <Literal of={kv.key} />
            )}
          </a>
        ))}
      {events.length > SHOWN_KEYS && <span class="quiet">{t("and {count} more", { count: more })}</span>}
    </div>
  );
}

type Revert = { parts: SentChange[][]; kept: { key: Bytes; obstacle: "lease" | "changed" }[] };

export function RevertDialog({ revisions, onClose }: { revisions: (bigint | number)[]; onClose(): void }) {
  const revision = revisions.join(", ");
  const planned = useLoad(async () => {
    const found = await inquire<Revert>("revert", { revisions: revisions.map(String) });
    const parts = found.parts.map(received);
    return { ...found, parts, changes: parts.flat() };
  }, []);
  const { parts = [], changes = [], kept = [] } = planned.value ?? {};
  const isProposal = mustPropose(changes.map(({ key }) => key));
  const hasConflict = kept.some(({ obstacle }) => obstacle === "changed");
  const obstacles = {
    lease: t("It has a lease, and stays."),
    changed: t("It was changed since, and stays."),
  };

  async function run(field: (name: string) => string) {
    if (isProposal) return submitProposal(changes, field("note"), true);
    const saved = await writeAll(parts, { note: field("note"), isRestore: true }).finally(
      () => keysChanged.value++,
    );
    notifySaved(saved, changes);
  }

  const undo = hasConflict ? t("Revert only the others") : t("Revert");
  const action = isProposal ? t("Propose") : changes.length ? undo : undefined;
  return (
    <Dialog title={t("Revert revision {revision}?", { revision })} isWide {...{ action, run, onClose }}>
      <Problem error={hasConflict ? t("Keys were changed since. They stay as they are.") : ""} />
      {kept.length > 0 && (
        <Table label={t("Keys")} heads={[t("Key"), t("Reason")]} items={kept} keyOf={({ key }) => key}>
          {({ key, obstacle }) => [<Literal of={key} />, obstacles[obstacle]]}
        </Table>
      )}
      <p class="quiet">
        {t(
          "Hosts get this like any change, through canaries and pauses. To take them back at once, undo the rollout under Fleet.",
        )}
      </p>
      <SeveralTransactions parts={parts} />
      <Wait of={planned}>
        {() =>
          changes.length ? (
            <Changes changes={changes} />
          ) : (
            <p class="quiet">{t("There is nothing to undo.")}</p>
          )
        }
      </Wait>
      <UndoneWarning keys={changes.map(({ key }) => key)} />
      <NoteField suggestion={`revert of revision ${revision}`} />
    </Dialog>
  );
}
