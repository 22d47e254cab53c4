/** The states of resources on hosts, and of rollouts. In English they are written as the commands write them. */

import type { Group, Phase, Resource, Rollout } from "../../model/fleet";
import { t, type Text } from "../../strings";
import { Badge, type Tone } from "../../ui/parts";

const TONES = new Map<Text, Tone>([
  ["UNKNOWN", "warn"],
  ["PENDING", "warn"],
  ["WAITING_SLOT", "warn"],
  ["WAITING_PROBE", "warn"],
  ["APPLYING", "plain"],
  ["APPLIED", "good"],
  ["NOT_RUNNING", "warn"],
  ["FAILED", "bad"],
  ["ROLLED_BACK", "bad"],
  ["DRIFTED", "warn"],
]);

/** A host may report any text. */
export const stateName = (state: string) => (TONES.has(state as Text) ? t(state as Text) : state);

export const resourceState = ({ state, isReturned }: Resource) =>
  isReturned ? t("runs the last good version") : stateName(state);

export const State = ({ of }: { of: Resource }) => (
  <Badge tone={of.isReturned ? "good" : (TONES.get(of.state as Text) ?? "warn")}>{resourceState(of)}</Badge>
);

const ROLLOUT_TONES: Record<Phase, Tone> = {
  halted: "bad",
  blocked: "bad",
  paused: "warn",
  "in progress": "plain",
  done: "good",
};
const DROPPED: Text[] = ["undone", "replaced", "withdrawn", "abandoned"];

/** One word for a rollout or a group. Only a change that the hosts have kept is "done". */
export function RolloutState({
  of: { state, result, isUndone },
}: {
  of: Partial<Rollout> & { state: Phase };
}) {
  const dropped = DROPPED.find((each) => each === result);
  if (dropped) return <Badge>{t(dropped)}</Badge>;
  if (isUndone)
    return (
      <Badge tone={ROLLOUT_TONES[state]}>
        {state === "in progress" || state === "blocked" ? t("being undone") : t("undone")}
      </Badge>
    );
  return (
    <Badge tone={ROLLOUT_TONES[state] ?? "bad"}>
      {Object.hasOwn(ROLLOUT_TONES, state) ? t(state) : state}
    </Badge>
  );
}

export function GroupState({ of }: { of: Group["state"] }) {
  if (of === "held") return <Badge tone="bad">{t("parts are held")}</Badge>;
  if (of === "unreported") return <Badge tone="warn">{t("no reports")}</Badge>;
  if (of === "behind") return <Badge tone="warn">{t("not up to date")}</Badge>;
  return of === "well" ? <Badge tone="good">{t("up to date")}</Badge> : <RolloutState of={{ state: of }} />;
}
