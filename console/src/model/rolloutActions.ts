/** What an operator's actions write, as in etcd_fleet/operator/. Both run tests/data/fleet.json. */

import { type Bytes, fromText } from "./bytes";
import type { Pair } from "./files";
import { partOf } from "./fleet";
import type { Group, Progress } from "./rollouts";
import { below, rangeOf } from "./spans";

function record({ top }: Group, path: string, fields: object): Pair {
  return { key: `${top}${path}` as Bytes, value: fromText(JSON.stringify(fields)) };
}

export const canPromote = ({ state, isUndone, lacksCoordinator }: Progress) =>
  !isUndone && !lacksCoordinator && (state === "paused" || state === "blocked");

export const canUndo = ({ state, isUndone, result, number }: Progress) =>
  !isUndone && (state !== "done" || (result === "completed" && number > 1));

/** The key that keeps all hosts of the group from starting a change. */
export const haltRecord = (group: Group, by: string, reason: string, nowS: number) =>
  record(group, "halt", { by: "operator", host: by, error: reason, at: nowS });

/** The key that asks the coordinator to end the present stage. */
export const promoteRequest = (group: Group, { part, number, stage }: Progress, by: string) =>
  record(group, `promote/${part}`, { rollout: number, stage, by });

/** The key that asks for an undo. It has no `to`, so the coordinator ignores it if a newer rollout has begun. */
export const undoRequest = (group: Group, { part, number, stage }: Progress, by: string) =>
  record(group, `undo/${part}`, { rollout: number, stage, by });

/** The key that asks for the undo of an earlier rollout, and of all that followed it. */
export const undoSinceRequest = (group: Group, { part, number }: Progress, first: number, by: string) =>
  record(group, `undo/${part}`, { rollout: number, to: first - 1, is_whole: true, by });

/** Whether the group is halted, and the end of that would send no failed change to further hosts. */
export const canResume = ({ halt, rollouts }: Group) =>
  !!halt &&
  (halt.isByPerson ||
    !rollouts.some(({ resource, result, isUndone }) => resource === halt.resource && !result && !isUndone));

/** The ranges whose deletion ends a halt. The failures that have caused it would halt the group again. */
export function resumeDeletions(group: Group): { key: Bytes; range_end?: Bytes }[] {
  const { top, halt } = group;
  if (!halt || !canResume(group)) return [];
  const failures = rangeOf(below(`${top}failed/${partOf(halt.resource)}/` as Bytes));
  return [{ key: `${top}halt` as Bytes }, ...(halt.isByPerson ? [] : [failures])];
}
