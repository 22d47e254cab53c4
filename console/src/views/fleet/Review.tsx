/** The dialogs of promotion, undo and restore. They list what they move, and ask about other people's changes. */

import type { ComponentChildren } from "preact";
import { write } from "../../api/changeSet";
import { call } from "../../api/gateway";
import { user } from "../../api/identity";
import { checkIsLatest, planRestore, undoScope, withAuthors } from "../../api/rollouts";
import { fromText } from "../../model/bytes";
import { quoted } from "../../model/findings";
import { partOf } from "../../model/fleet";
import { promoteRequest, undoRequest, undoSinceRequest } from "../../model/rolloutActions";
import type { Group, Progress } from "../../model/rollouts";
import { type Remedy, restoreCommand } from "../../model/situations";
import { t } from "../../strings";
import { Dialog } from "../../ui/dialogs";
import { useLoad } from "../../ui/hooks";
import { NoteField, Wait } from "../../ui/parts";
import { Changes } from "../../ui/ValueDiff";
import { keysChanged } from "../keys/drafts";
import { ChangeList } from "./RolloutChanges";
import { notifySaved } from "./saved";

export const signature = () => `${user().name || "someone"}@console`;

const withAllAuthors = (rollouts: Progress[]) =>
  Promise.all(rollouts.map(async (each) => ({ ...each, changes: await withAuthors(each.changes) })));

/** `question` is asked if the changes include another person's. */
function Moved({ rollouts, question }: { rollouts: Progress[]; question(names: string): ComponentChildren }) {
  const authors = rollouts.flatMap(({ author, changes }) => [author, ...changes.map((each) => each.author)]);
  const others = [...new Set(authors)].filter((name) => name && name !== user().name).sort();
  return (
    <>
      {rollouts.map((rollout) => (
        <div key={`${rollout.part} ${rollout.number}`}>
          <h3>
            <bdi>{rollout.resource}</bdi> #{rollout.number}
          </h3>
          <ChangeList rollout={rollout} />
        </div>
      ))}
      {others.length > 0 && (
        <label class="note warn">
          <input type="checkbox" required />
          {question(others.join(", "))}
        </label>
      )}
    </>
  );
}

interface Props {
  group: Group;
  latest: Progress;
  onClose(): void;
}

export function PromoteDialog({ group, latest, onClose }: Props) {
  const moved = useLoad(() => withAllAuthors([latest]), []);
  async function run() {
    await checkIsLatest(group, { [latest.part]: latest.number });
    await call("Put", promoteRequest(group, latest, signature()));
  }
  return (
    <Dialog
      title={t("Promote the rollout of {name}?", { name: latest.resource })}
      {...(moved.value && { action: t("Promote"), run })}
      onClose={onClose}
    >
      <p>{t("It goes on with its next stage.")}</p>
      <Wait of={moved}>
        {(rollouts) => (
          <Moved rollouts={rollouts} question={(names) => t("Release the changes of {names}.", { names })} />
        )}
      </Wait>
    </Dialog>
  );
}

/** For a member that cannot answer, such as one of an earlier release. */
function undoCommand({ name }: Group, { resource, number }: Progress, first: number): string {
  const to = first < number ? ` --to ${first - 1}` : "";
  return `etcd-pyctl rollout undo ${quoted(name)} --resource ${quoted(resource)} --rollout ${number}${to}`;
}

/** `first`: the number of the oldest rollout that is to go back. */
export function UndoDialog({ group, latest, first, onClose }: Props & { first: number }) {
  const scope = useLoad(async () => {
    const found = await undoScope(group, latest.part, first);
    if (found.rollouts.length) return { ...found, rollouts: await withAllAuthors(found.rollouts) };
    await checkIsLatest(group, { [latest.part]: latest.number });
    // The coordinator would drop the request without a word.
    throw new Error(t("The group has no record of the state before this rollout."));
  }, []);
  async function run() {
    await checkIsLatest(group, { ...scope.value?.latest, [latest.part]: latest.number });
    const request =
      first === latest.number
        ? undoRequest(group, latest, signature())
        : undoSinceRequest(group, latest, first, signature());
    await call("Put", request);
  }
  return (
    <Dialog
      title={t("Undo the rollout of {name}?", { name: latest.resource })}
      {...(scope.value && { action: t("Undo"), run })}
      onClose={onClose}
    >
      <p>
        {t("All hosts return at once to the state before #{number}. The keys stay as they are.", {
          number: first,
        })}
      </p>
      <Wait of={scope}>
        {({ rollouts }) => (
          <Moved rollouts={rollouts} question={(names) => t("Undo the changes of {names}.", { names })} />
        )}
      </Wait>
      {scope.error && <p class="literal">{undoCommand(group, latest, first)}</p>}
    </Dialog>
  );
}

/** `number`: of a rollout that is stopped, or whose parts are held. */
export function RestoreDialog(props: Extract<Remedy, { kind: "restore" }> & { onClose(): void }) {
  const { group, resource, number, only, onClose } = props;
  const planned = useLoad(() => planRestore(group, partOf(resource), number), []);
  const chosen = only && new Set(only.map(fromText));
  const changes = (planned.value ?? []).filter(({ key }) => !chosen || chosen.has(key));
  async function run(field: (name: string) => string) {
    notifySaved(await write(changes, field("note")), changes);
    keysChanged.value++;
  }
  return (
    <Dialog
      title={t("Restore the keys")}
      isWide
      {...(changes.length > 0 && { action: t("Restore the keys"), run })}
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
      {planned.error && !only && <p class="literal">{restoreCommand(group, resource, number)}</p>}
      <NoteField suggestion={`undo of rollout ${resource} #${number}`} />
    </Dialog>
  );
}
