/** The latest changes that the user may read, without the agents' own keys; and undoing one. */

import { user } from "../../api/identity";
import type { Change } from "../../api/generated";
import { latestChanges, MOST_UNDONE, planUndo, undo, type Undoing } from "../../api/log";
import { below, type Span, without } from "../../model/spans";
import { count, moment } from "../../model/units";
import { t } from "../../strings";
import { Dialog, notify, show } from "../../ui/dialogs";
import { useCell, useLoad } from "../../ui/hooks";
import { Literal, NoteField, Problem, Section, Table, Wait } from "../../ui/parts";
import { keyLink } from "../../ui/place";
import { Reveal, useMasking } from "../../ui/secrets";
import { agentsPrefixes } from "../fleet/hosts";
import { keysChanged } from "../keys/drafts";

const SHOWN_CHANGES = 20;
const SHOWN_KEYS = 3;
const SHOWN_BYTES = 200;

export function LatestChanges() {
  const spans = agentsPrefixes().map(below).reduce(without, user().readable);
  const changes = useLoad(() => latestChanges(spans, SHOWN_CHANGES), [useCell(keysChanged)]);
  const askToUndo = (change: Change) => show((onClose) => <UndoDialog {...{ spans, change, onClose }} />);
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
              user().writable.length > 0 && <button onClick={() => askToUndo(change)}>{t("Undo")}</button>,
            ]}
          </Table>
        )}
      </Wait>
    </Section>
  );
}

function ChangedKeys({ change: { events } }: { change: Change }) {
  const more = count(events.length - SHOWN_KEYS) + (events.length > MOST_UNDONE ? "+" : "");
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

function UndoDialog({ spans, change, onClose }: { spans: Span[]; change: Change; onClose(): void }) {
  const { revision, events } = change;
  const planned = useLoad(async () => {
    if (events.length <= MOST_UNDONE) return planUndo(spans, revision);
    const command = `etcd-pyctl revert --change ${revision}`;
    throw new Error(t("This change has over {count} keys. Use: {command}", { count: MOST_UNDONE, command }));
  }, []);
  const possible = planned.value?.filter(({ obstacle }) => !obstacle) ?? [];
  const hasConflict = planned.value?.some(({ obstacle }) => obstacle === "changed");

  async function run(field: (name: string) => string) {
    notify(t("Saved at revision {revision}.", { revision: await undo(possible, field("note")) }));
    keysChanged.value++;
  }

  const action = possible.length ? (hasConflict ? t("Undo only the others") : t("Undo")) : undefined;
  return (
    <Dialog title={t("Undo revision {revision}?", { revision })} isWide {...{ action, run, onClose }}>
      <Problem error={hasConflict ? t("Keys were changed since. They stay as they are.") : ""} />
      <Wait of={planned}>{(keys) => <UndoneKeys keys={keys} />}</Wait>
      <NoteField suggestion={`revert of revision ${revision}`} />
    </Dialog>
  );
}

function UndoneKeys({ keys }: { keys: Undoing[] }) {
  const obstacles = {
    lease: t("It has a lease, and stays."),
    changed: t("It was changed since, and stays."),
  };
  return (
    <Wait of={useMasking()}>
      {({ mask, isHiding }) => (
        <>
          <Table
            label={t("Keys")}
            heads={[t("Key"), t("Now"), t("Afterwards")]}
            items={keys}
            keyOf={({ key }) => key}
            empty={t("There is nothing to undo.")}
          >
            {({ key, now, before, obstacle }) => {
              const shown = (kv: Undoing["now"]) =>
                kv ? <Literal of={mask(key, kv.value)} most={SHOWN_BYTES} /> : t("Deleted");
              return [<Literal of={key} />, shown(now), obstacle ? obstacles[obstacle] : shown(before)];
            }}
          </Table>
          {isHiding && (
            <div>
              <Reveal />
            </div>
          )}
        </>
      )}
    </Wait>
  );
}
