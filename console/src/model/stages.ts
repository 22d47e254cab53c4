/** Stages and bake times for people, from what the coordinator has published. */

import { listOf, numberOf, objectOf, textOf } from "./fleet";
import { type Group, type Incident, recordOf, recordsOf } from "./rollouts";

/** `size`: a number of hosts, a share of them, or their names. */
export interface Stage {
  kind: "canaries" | "wave" | "all";
  size: string;
  bakeS: number;
  /** It holds instead if no service is restarted. */
  reloadBakeS: number;
  pauses: boolean;
}

/** The stages of a resource, by its settings in force. None if an older agent coordinates the group. */
export function stagesOf(group: Group, part: string): Stage[] {
  if (!group.records.has(`settings/${part}`)) return [];
  const settings = objectOf(recordOf(group, `settings/${part}`).settings);
  const usual = {
    size: "",
    bakeS: numberOf(settings.bake_s),
    reloadBakeS: numberOf(settings.reload_bake_s ?? settings.bake_s),
    pauses: false,
  };
  const canaries = listOf(settings.canary).map(textOf).join(", ") || numberOf(settings.canaries);
  const stages: Stage[] = canaries ? [{ ...usual, kind: "canaries", size: String(canaries) }] : [];
  for (const { hosts = 1, is_percent, bake_s, pause } of listOf(settings.waves).map(objectOf)) {
    const size = `${numberOf(hosts)}${is_percent === true ? "%" : ""}`;
    const bakeS = numberOf(bake_s ?? usual.bakeS);
    const reloadBakeS = numberOf(bake_s ?? usual.reloadBakeS);
    stages.push({ kind: size === "100%" ? "all" : "wave", size, bakeS, reloadBakeS, pauses: pause === true });
  }
  return stages.at(-1)?.kind === "all" ? stages : [...stages, { ...usual, kind: "all" }];
}

/** The slots of the hosts that are changing a resource in its rollout. */
export function bakingSlots(group: Group, part: string): Incident[] {
  const exposures = recordsOf(group, `exposed/${part}/`).filter(([, { is_baking }]) => is_baking === true);
  const hosts = new Set(exposures.map(([, { host }]) => host));
  return group.slots.filter(({ host }) => hosts.has(host));
}
