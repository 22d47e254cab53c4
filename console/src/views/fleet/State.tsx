/** The state of a resource on a host. In English it is written as the agent's commands write it. */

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

export const State = ({ of }: { of: string }) => (
  <Badge tone={TONES.get(of as Text) ?? "warn"}>{stateName(of)}</Badge>
);
