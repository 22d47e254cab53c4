/** The changes of a rollout: who has made them, their diff, and what becomes of them after an undo. */

import { useState } from "preact/hooks";
import { inquire, received, type SentChange } from "../../api/questions";
import type { Bytes } from "../../model/bytes";
import type { Change, Rollout } from "../../model/fleet";
import { t } from "../../strings";
import { useLoad } from "../../ui/hooks";
import { Wait } from "../../ui/parts";
import { Changes } from "../../ui/ValueDiff";
import { effectsOf, named } from "./hosts";

const SHOWN_CHANGES = 10;

export const changeText = ({ author, keys, note }: Change, names = named) =>
  [author, names(keys), note].filter(Boolean).join(" · ") || "–";

/** All that a rollout carries: each write with its author, then the keys that no write lists, and templates. */
export function ChangeList({ rollout }: { rollout: Partial<Rollout> }) {
  const { changes = [], keys = [], templates = [], author, note, rushedBy } = rollout;
  const listed = new Set(changes.flatMap((change) => change.keys));
  const [isWhole, setWhole] = useState(false);
  const names = (all: string[]) => (isWhole ? all.join(", ") : named(all));
  const shown = changes.slice(isWhole ? 0 : -SHOWN_CHANGES);
  const further = keys.filter((key) => !listed.has(key));
  const lines = [
    ...shown.map((change) => [
      change.revision ? `${t("Revision")} ${change.revision}` : t("Change"),
      changeText(change, names),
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

export function RolloutDiff({ group, rollout }: { group: string; rollout: Rollout }) {
  const read = async () =>
    received(await inquire<SentChange[]>("diff", { group, resource: rollout.resource }));
  const diff = useLoad(read, [JSON.stringify([rollout.number, rollout.changes, rollout.keys])]);
  return <Wait of={diff}>{(changes) => <Changes changes={changes} />}</Wait>;
}

/** For a dialog that writes these keys. */
export function UndoneWarning({ keys }: { keys: Bytes[] }) {
  const effects = useLoad(async () => (keys.length ? effectsOf(keys) : undefined), [keys.join("\0")]);
  const returning = effects.value?.returning ?? [];
  return returning.length ? (
    <p class="note warn">
      {t("These waiting values are tried again together with this change: {keys}", {
        keys: named(returning),
      })}
    </p>
  ) : null;
}
