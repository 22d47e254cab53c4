/** The ended rollouts of a resource, each with its undo while the state before it is recorded. */

import { useState } from "preact/hooks";
import { mayRequest, undoScope } from "../../api/rollouts";
import { earlierRollouts, type Group, type Progress } from "../../model/rollouts";
import { moment } from "../../model/units";
import { t, type Text } from "../../strings";
import { show } from "../../ui/dialogs";
import { useLoad } from "../../ui/hooks";
import { Badge, Problem } from "../../ui/parts";
import { UndoDialog } from "./Review";
import { ChangeList } from "./RolloutChanges";

const RESULTS: Text[] = ["completed", "undone", "replaced", "withdrawn", "abandoned"];

interface Props {
  group: Group;
  latest: Progress;
}

export function Earlier(props: Props) {
  const [isOpen, setOpen] = useState(false);
  if (props.latest.number < 2) return null;
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>{t("Earlier rollouts")}</summary>
      {isOpen && <List {...props} />}
    </details>
  );
}

function List({ group, latest }: Props) {
  const mayUndo = mayRequest(group, `undo/${latest.part}`);
  const undoable = useLoad(
    async () => (mayUndo ? (await undoScope(group, latest.part, 0)).undoable : []),
    [latest.number, latest.result, latest.isUndone],
  );
  const askToUndo = (first: number) =>
    show((onClose) => <UndoDialog {...{ group, latest, first, onClose }} />);
  return (
    <ul class="earlier" tabIndex={0} aria-label={t("Earlier rollouts")}>
      {earlierRollouts(group, latest).map((rollout) => {
        const result = RESULTS.find((each) => each === rollout.result);
        return (
          <li key={rollout.number}>
            <div class="bar">
              <strong>#{rollout.number}</strong>
              <Badge>{result ? t(result) : rollout.result}</Badge>
              <span class="quiet grow">{rollout.endedS > 0 && moment(rollout.endedS * 1000)}</span>
              {undoable.value?.includes(rollout.number) && (
                <button onClick={() => askToUndo(rollout.number)}>{t("Undo")}</button>
              )}
            </div>
            {rollout.cause && <p class="long">{rollout.cause}</p>}
            <ChangeList rollout={rollout} />
          </li>
        );
      })}
      {undoable.error && (
        <li>
          <Problem error={undoable.error} />
        </li>
      )}
    </ul>
  );
}
