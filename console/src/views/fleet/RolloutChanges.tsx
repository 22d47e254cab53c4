/** The changes of a rollout: who has made them, their diff, and what becomes of them after an undo. */

import { write } from "../../api/changeSet";
import { diffOf, latestRollouts, planRestore, withAuthors } from "../../api/rollouts";
import { type Bytes, toText } from "../../model/bytes";
import { type Group, type Progress, isUndoInForce, returningKeys } from "../../model/rollouts";
import { t } from "../../strings";
import { Dialog, notify } from "../../ui/dialogs";
import { useLoad } from "../../ui/hooks";
import { NoteField, Wait } from "../../ui/parts";
import { Changes } from "../../ui/ValueDiff";
import { named, prefixOf } from "./hosts";

export function ChangeList({ rollout: { changes } }: { rollout: Progress }) {
  const found = useLoad(() => withAuthors(changes), [JSON.stringify(changes)]);
  return (
    <>
      {(found.value ?? changes).map(({ revision, keys, author, note }) => (
        <p class="long" key={revision}>
          <span class="quiet">
            {t("Revision")} {revision}
          </span>{" "}
          <bdi>{[author, keys.join(", "), note].filter(Boolean).join(" · ")}</bdi>
        </p>
      ))}
    </>
  );
}

export function RolloutDiff({ group, rollout }: { group: Group; rollout: Progress }) {
  const diff = useLoad(() => diffOf(group, rollout), [JSON.stringify([rollout.targets, rollout.keys])]);
  return <Wait of={diff}>{(changes) => <Changes changes={changes} />}</Wait>;
}

export function RestoreDialog({ group, onClose }: { group: Group; onClose(): void }) {
  const planned = useLoad(() => planRestore(group), []);
  const changes = planned.value ?? [];
  const run = async (field: (name: string) => string) =>
    notify(t("Saved at revision {revision}.", { revision: await write(changes, field("note")) }));
  const action = changes.length ? t("Restore the keys") : undefined;
  return (
    <Dialog
      title={t("Restore the keys")}
      isWide
      action={action}
      run={action ? run : undefined}
      onClose={onClose}
    >
      <Wait of={planned}>
        {() =>
          changes.length ? (
            <Changes changes={changes} />
          ) : (
            <p class="quiet">{t("There is nothing to undo.")}</p>
          )
        }
      </Wait>
      {!!planned.error &&
        group.rollouts.filter(isUndoInForce).map(({ resource }) => (
          <p class="literal" key={resource}>
            etcd-pyctl rollout undo {group.name} --resource {resource} --keys
          </p>
        ))}
      <NoteField suggestion={`undo in group ${group.name}`} />
    </Dialog>
  );
}

export const Returning = ({ keys }: { keys: string[] }) =>
  keys.length ? (
    <p class="note warn">{t("These undone values go out again too: {keys}", { keys: named(keys) })}</p>
  ) : null;

/** For a dialog that writes these keys. */
export function UndoneWarning({ keys }: { keys: Bytes[] }) {
  const rollouts = useLoad(() => latestRollouts(prefixOf("rollout")), []);
  return (
    <Returning
      keys={returningKeys(
        rollouts.value ?? [],
        keys.map((key) => toText(key) ?? ""),
      )}
    />
  );
}
