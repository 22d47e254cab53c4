/** The dialogs that steer a rollout. They list what they move, and ask about other people's changes. */

import { useMemo, useState } from "preact/hooks";
import { write } from "../../api/changeSet";
import { mayWrite } from "../../api/proposals";
import { inquire, received, type SentChange } from "../../api/questions";
import { fromText } from "../../model/bytes";
import type { Change, Group, Rollout } from "../../model/fleet";
import { t } from "../../strings";
import { steered } from "../../ui/answers";
import { ask, Dialog, show } from "../../ui/dialogs";
import { useLoad } from "../../ui/hooks";
import { Field, NoteField, Wait } from "../../ui/parts";
import { Changes } from "../../ui/ValueDiff";
import { keysChanged } from "../keys/drafts";
import { ChangeList, changeText } from "./RolloutChanges";
import { notifySaved } from "./saved";

/** Whether the user may write a kind of the group's requests, such as "halt" or "undo/". */
export const mayRequest = ({ top }: Group, path: string) => mayWrite([fromText(top + path)]);

const steer = (name: string, fields: object) => inquire(name, fields).finally(() => steered.value++);

export function askToHalt({ name }: Group) {
  ask({
    title: t("Halt group {name}?", { name }),
    action: t("Halt"),
    children: (
      <>
        <p>{t("Hosts finish what they are applying. No other host starts until you resume.")}</p>
        <Field label={t("Reason")}>
          <input name="reason" />
        </Field>
      </>
    ),
    run: (field) => steer("halt", { group: name, reason: field("reason") }),
  });
}

export function askToResume({ name }: Group) {
  ask({
    title: t("Resume group {name}?", { name }),
    action: t("Resume"),
    children: <p>{t("The halt ends. What was undone or rolled back stays stopped.")}</p>,
    run: () => steer("resume", { group: name }),
  });
}

/** `number`: of the latest rollout that the user has seen. */
type Target = { group: string; resource: string; number: number };
type Moved = { rollouts: Rollout[]; others: string[]; latest: Record<string, number> };

/** With `first` it is an undo, of that rollout and of all that followed it; otherwise a promotion. */
function MoveDialog({
  group,
  resource,
  number,
  first,
  onClose,
}: Target & { first?: number; onClose(): void }) {
  const fields = { group, resource, first };
  const moved = useLoad(() => inquire<Moved>("review", { ...fields, latest: { [resource]: number } }), []);
  const run = () => steer(first ? "undo" : "promote", { ...fields, latest: moved.value?.latest });
  return (
    <Dialog
      title={t(first ? "Undo the rollout of {name}?" : "Promote the rollout of {name}?", { name: resource })}
      {...(moved.value && { action: first ? t("Undo") : t("Promote"), run })}
      onClose={onClose}
    >
      <p>
        {first
          ? t("All hosts return at once to the state before #{number}. The keys stay as they are.", {
              number: first,
            })
          : t("It goes on with its next stage.")}
      </p>
      <Wait of={moved}>
        {({ rollouts, others }) => (
          <>
            {rollouts.map((rollout) => (
              <div key={`${rollout.resource} ${rollout.number}`}>
                <h3>
                  <bdi>{rollout.resource}</bdi> #{rollout.number}
                </h3>
                <ChangeList rollout={rollout} />
              </div>
            ))}
            {others.length > 0 && (
              <label class="note warn">
                <input type="checkbox" required />
                {t(first ? "Undo the changes of {names}." : "Release the changes of {names}.", {
                  names: others.join(", "),
                })}
              </label>
            )}
          </>
        )}
      </Wait>
    </Dialog>
  );
}

export const askToPromote = (target: Target) =>
  show((onClose) => <MoveDialog {...target} onClose={onClose} />);

export const askToUndo = (target: Target, first = target.number) =>
  show((onClose) => <MoveDialog {...target} first={first} onClose={onClose} />);

/** `along`: the keys that go back with any choice. */
type Restore = { choices: { writes: Change[]; changes: SentChange[] }[]; along: SentChange[] };

/** For a rollout that is stopped, or whose parts are held. Of several writes, the user chooses which go back. */
export function RestoreDialog({ onClose, ...target }: Target & { only?: string[]; onClose(): void }) {
  const planned = useLoad(() => inquire<Restore>("restore", target), []);
  const [chosen, setChosen] = useState<number[]>([]);
  const { choices = [], along = [] } = planned.value ?? {};
  const hasChoice = choices.length > 1;
  const changes = useMemo(() => {
    const own = choices.filter((_, at) => !hasChoice || chosen.includes(at)).flatMap((each) => each.changes);
    return received(hasChoice && !own.length ? [] : [...own, ...along]);
  }, [planned.value, chosen]);
  const toggle = (at: number) =>
    setChosen(chosen.includes(at) ? chosen.filter((each) => each !== at) : [...chosen, at]);

  async function run(field: (name: string) => string) {
    notifySaved(await write(changes, { note: field("note"), isRestore: true }), changes);
    keysChanged.value++;
    steered.value++;
  }

  return (
    <Dialog
      title={t("Restore the keys")}
      isWide
      {...(changes.length > 0 && { action: t("Restore the keys"), run })}
      onClose={onClose}
    >
      <Wait of={planned}>
        {() => (
          <>
            {hasChoice && <p>{t("Choose the writes to take back. The others stay in the store.")}</p>}
            {choices.map(({ writes }, at) => (
              <label class="long">
                {hasChoice && (
                  <input type="checkbox" checked={chosen.includes(at)} onChange={() => toggle(at)} />
                )}{" "}
                <bdi>
                  {writes.map((each) => `${t("Revision")} ${each.revision}: ${changeText(each)}`).join("; ")}
                </bdi>
              </label>
            ))}
            {changes.length > 0 && <Changes changes={changes} />}
            {!hasChoice && !changes.length && <p class="quiet">{t("There is nothing to undo.")}</p>}
          </>
        )}
      </Wait>
      <NoteField suggestion={`undo of rollout ${target.resource} #${target.number}`} />
    </Dialog>
  );
}
