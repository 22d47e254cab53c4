/** The ended rollouts of a resource, each with its undo while the state before it is recorded. */

import { useState } from "preact/hooks";
import { inquire } from "../../api/questions";
import type { Group, Rollout } from "../../model/fleet";
import { moment } from "../../model/units";
import { t, type Text } from "../../strings";
import { useLoad } from "../../ui/hooks";
import { Badge, Problem } from "../../ui/parts";
import { askToUndo, mayRequest } from "./Review";
import { ChangeList } from "./RolloutChanges";

const RESULTS: Text[] = ["completed", "undone", "replaced", "withdrawn", "abandoned"];

interface Props {
  group: Group;
  latest: Rollout;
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
  const mayUndo = mayRequest(group, `undo/${latest.resource}`);
  const target = { group: group.name, resource: latest.resource, number: latest.number };
  const earlier = useLoad(
    () => inquire<Rollout[]>("earlier", target),
    [latest.number, latest.result, latest.isUndone],
  );
  return (
    <ul class="earlier" tabIndex={0} aria-label={t("Earlier rollouts")}>
      {earlier.value?.map((rollout) => {
        const result = RESULTS.find((each) => each === rollout.result);
        return (
          <li key={rollout.number}>
            <div class="bar">
              <strong>#{rollout.number}</strong>
              <Badge>{result ? t(result) : rollout.result}</Badge>
              <span class="quiet grow">{rollout.endedS > 0 && moment(rollout.endedS * 1000)}</span>
              {mayUndo && rollout.canUndo && (
                <button onClick={() => askToUndo(target, rollout.number)}>{t("Undo")}</button>
              )}
            </div>
            {rollout.cause && <p class="long">{rollout.cause}</p>}
            <ChangeList rollout={rollout} />
          </li>
        );
      })}
      {earlier.error && (
        <li>
          <Problem error={earlier.error} />
        </li>
      )}
    </ul>
  );
}
