/** The revision at which each host has read the value of a key that it runs, from its records and reports. */

import {
  type Document,
  type Host,
  isReading,
  listOf,
  nameOf,
  numberOf,
  objectOf,
  partOf,
  type Resource,
  textOf,
} from "./fleet";
import { type Group, keysOf, recordOf, recordsOf } from "./rollouts";

/** "changing": it is replacing its files, or is baking them. "held": it has kept the last good value. */
export type ReadAt = number | "changing" | "held" | "unknown";

export interface Reader {
  host: Host;
  resource: Resource;
  readAt: ReadAt;
}

/** Each resource of each host that follows the key. */
export function readersOf(key: string, hosts: Host[], groups: Group[]): Reader[] {
  const recorded = new Map(groups.flatMap((group) => [...byPositions(key, group)]));
  return hosts.flatMap((host) =>
    host.resources
      .filter((resource) => isReading(resource, key))
      .map((resource) => {
        const exact = recorded.get(JSON.stringify([host.name, resource.name]));
        const readAt = resource.state === "APPLYING" ? "changing" : (exact ?? byReport(key, resource));
        return { host, resource, readAt };
      }),
  );
}

/** After a rollback, a report can still have the revision that has failed. */
function byReport(key: string, { state, revision, held }: Resource): ReadAt {
  if (held.some(({ keys }) => keys.includes(key))) return "held";
  return revision && state !== "ROLLED_BACK" ? revision : "unknown";
}

/** The members of a group say which version they run. That is exact also after a rollback or an undo. */
function* byPositions(key: string, group: Group): Generator<[string, ReadAt]> {
  for (const [path, position] of recordsOf(group, "position/")) {
    const [part = "", member = ""] = path.split("/");
    const id = Object.keys(objectOf(position.parts)).find((id) => `${key}/`.startsWith(`${rootOf(id)}/`));
    if (id === undefined) continue;
    const host = textOf(recordOf(group, `member/${member}`).host);
    const isBaking = recordOf(group, `exposed/${part}/${member}`).is_baking === true;
    const isChanging = isBaking && group.slots.some((slot) => slot.host === host);
    const readAt = isChanging ? "changing" : byVersion(key, group, part, id, position);
    yield [JSON.stringify([host, nameOf(part)]), readAt];
  }
}

const rootOf = (id: string) => decoded(id.split(",")[0] ?? "");

function decoded(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** `id`: the subtree that has the key. A version's name leads to a revision wherever a record has both. */
function byVersion(key: string, group: Group, part: string, id: string, position: Document): ReadAt {
  const name = objectOf(position.applied)[rootOf(id)];
  if (!name || position.is_v2 === true) return "unknown";
  const [, trigger, ...urgent] = id.split(",");
  const present = objectOf(objectOf(position.parts)[id]);
  const rollout = group.rollouts.find((each) => each.part === part);
  if (group.held.some((each) => each.resource === nameOf(part) && keysOf(each).includes(key))) return "held";
  // With a trigger, the name stays while other keys change. So only the last good record has its revision.
  if (name === present.name && (!trigger || urgent.length)) return numberOf(present.revision) || "unknown";
  // Urgent keys are in no version. A key that the rollout does not carry is as the host has last read it.
  if (urgent.length && !rollout?.keys.includes(key))
    return rollout?.hasAllKeys && rollout.state !== "done" ? numberOf(present.revision) : "unknown";
  const { version, before, older } = recordOf(group, `good/${part}/${partOf(id)}`);
  const target = objectOf(recordOf(group, `state/${part}`).targets)[id];
  const known = [version, before, ...listOf(older), target].map(objectOf).find((each) => each.name === name);
  // The store did not have this version at its revision: the key may have been held until this rollout.
  if (known?.in_store && known !== target && rollout?.keys.includes(key)) return "held";
  return numberOf(known?.revision ?? position.applied_revision) || "unknown";
}
