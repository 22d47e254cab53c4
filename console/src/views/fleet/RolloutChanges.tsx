/** The changes of a rollout: who has made them, their diff, and what becomes of them after an undo. */

import { useState } from "preact/hooks";
import { write } from "../../api/changeSet";
import { user } from "../../api/identity";
import { diffOf, latestRollouts, planRestore, withAuthors } from "../../api/rollouts";
import { type Bytes, fromText, toText } from "../../model/bytes";
import { quoted } from "../../model/findings";
import { type Group, type Progress, isUndoInForce, returningKeys } from "../../model/rollouts";
import { below, single, within } from "../../model/spans";
import { t } from "../../strings";
import { Dialog } from "../../ui/dialogs";
import { useLoad } from "../../ui/hooks";
import { NoteField, Wait } from "../../ui/parts";
import { Changes } from "../../ui/ValueDiff";
import { named, prefixOf } from "./hosts";
import { notifySaved } from "./saved";

const SHOWN_CHANGES = 10;

/** All that a rollout carries: each write with its author, then the keys that no write lists, and templates. */
export function ChangeList({ rollout }: { rollout: Progress }) {
  const { changes, keys, templates, author, note } = rollout;
  const found = useLoad(() => withAuthors(changes), [JSON.stringify(changes)]);
  const listed = new Set(changes.flatMap((change) => change.keys));
  const [isWhole, setWhole] = useState(false);
  const names = (all: string[]) => (isWhole ? all.join(", ") : named(all));
  const shown = (found.value ?? changes).slice(isWhole ? 0 : -SHOWN_CHANGES);
  const further = keys.filter((key) => !listed.has(key));
  const lines = [
    ...shown.map((change) => [
      `${t("Revision")} ${change.revision}`,
      [change.author, names(change.keys), change.note].filter(Boolean).join(" · ") || "–",
    ]),
    [t("Keys"), names(further)],
    [t("Templates"), templates.join(", ")],
    [t("User"), changes.length ? "" : author],
    [t("Note"), changes.length ? "" : note],
  ].filter(([, text]) => text);
  const lists = [further, ...shown.map((change) => change.keys)];
  const isCut = shown.length < changes.length || lists.some((all) => names(all) !== all.join(", "));
  return (
    <>
      {lines.map(([title, text]) => (
        <p class="long">
          <span class="quiet">{title}</span> <bdi>{text}</bdi>
        </p>
      ))}
      {isCut && (
        <p>
          <button type="button" onClick={() => setWhole(true)}>
            {t("Show more")}
          </button>
        </p>
      )}
    </>
  );
}

/** Whether the user may write any key of the subtrees that a rollout changes. */
export const mayRestore = ({ targets }: Progress) =>
  targets.some(({ root }) =>
    [single(fromText(root)), below(fromText(`${root}/`))].some(
      (span) => within(user().writable, span).length,
    ),
  );

export function RolloutDiff({ group, rollout }: { group: Group; rollout: Progress }) {
  const diff = useLoad(() => diffOf(group, rollout), [JSON.stringify([rollout.targets, rollout.keys])]);
  return <Wait of={diff}>{(changes) => <Changes changes={changes} />}</Wait>;
}

export function RestoreDialog({ group, onClose }: { group: Group; onClose(): void }) {
  const planned = useLoad(() => planRestore(group), []);
  const changes = planned.value ?? [];
  const run = async (field: (name: string) => string) =>
    notifySaved(await write(changes, field("note")), changes);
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
            etcd-pyctl rollout undo {quoted(group.name)} --resource {quoted(resource)} --keys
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
