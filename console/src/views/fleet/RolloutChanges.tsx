/** The changes of a rollout: who has made them, their diff, and what becomes of them after an undo. */

import { useState } from "preact/hooks";
import { diffOf, readGroups, withAuthors } from "../../api/rollouts";
import { type Bytes, toText } from "../../model/bytes";
import { type Group, type Progress, returningKeys } from "../../model/rollouts";
import { t } from "../../strings";
import { useLoad } from "../../ui/hooks";
import { Wait } from "../../ui/parts";
import { Changes } from "../../ui/ValueDiff";
import { named, prefixOf } from "./hosts";

const SHOWN_CHANGES = 10;

/** All that a rollout carries: each write with its author, then the keys that no write lists, and templates. */
export function ChangeList({ rollout }: { rollout: Partial<Progress> }) {
  const { changes = [], keys = [], templates = [], author, note, rushedBy } = rollout;
  const found = useLoad(() => withAuthors(changes), [JSON.stringify(changes)]);
  const listed = new Set(changes.flatMap((change) => change.keys));
  const [isWhole, setWhole] = useState(false);
  const names = (all: string[]) => (isWhole ? all.join(", ") : named(all));
  const shown = (found.value ?? changes).slice(isWhole ? 0 : -SHOWN_CHANGES);
  const further = keys.filter((key) => !listed.has(key));
  const lines = [
    ...shown.map((change) => [
      change.revision ? `${t("Revision")} ${change.revision}` : t("Change"),
      [change.author, names(change.keys), change.note].filter(Boolean).join(" · ") || "–",
    ]),
    [t("Keys"), names(further)],
    [t("Templates"), templates.join(", ")],
    [t("User"), changes.length ? "" : author],
    [t("Note"), changes.length ? "" : note],
    [t("Sent to all hosts at once by"), rushedBy],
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

export function RolloutDiff({ group, rollout }: { group: Group; rollout: Progress }) {
  const diff = useLoad(() => diffOf(group, rollout), [JSON.stringify([rollout.targets, rollout.keys])]);
  return <Wait of={diff}>{(changes) => <Changes changes={changes} />}</Wait>;
}

const Returning = ({ keys }: { keys: string[] }) =>
  keys.length ? (
    <p class="note warn">
      {t("These held or undone values go out again too: {keys}", { keys: named(keys) })}
    </p>
  ) : null;

/** For a dialog that writes these keys. */
export function UndoneWarning({ keys }: { keys: Bytes[] }) {
  const groups = useLoad(() => readGroups(prefixOf("rollout")), []).value ?? [];
  const written = keys.map((key) => toText(key) ?? "");
  return <Returning keys={[...new Set(groups.flatMap((group) => returningKeys(group, written)))]} />;
}
