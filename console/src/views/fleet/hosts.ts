/** Where the agents' keys are, and what the member says about them. */

import { inquire } from "../../api/questions";
import { type Bytes, unescaped } from "../../model/bytes";
import { LAST_GOOD } from "../../model/constants";
import type { FleetStatus } from "../../model/fleet";
import { below } from "../../model/spans";
import { count } from "../../model/units";
import { t } from "../../strings";
import { useAnswer } from "../../ui/answers";
import { useCell } from "../../ui/hooks";
import { agentsPrefix } from "../../ui/place";

/** The beginning of the agents' keys of one kind, such as "/_agents/status/". */
export const prefixOf = (kind: string): Bytes =>
  unescaped(`${agentsPrefix.value.replace(/\/$/, "")}/${kind}/`);

/** Of all keys that agents write for themselves. */
export const agentsPrefixes = (): Bytes[] => [
  unescaped(`${agentsPrefix.value.replace(/\/$/, "")}/`),
  LAST_GOOD,
];

const SHOWN_HOSTS = 20;

export function named(hosts: string[]): string {
  const more =
    hosts.length > SHOWN_HOSTS
      ? ` ${t("and {count} more", { count: count(hosts.length - SHOWN_HOSTS) })}`
      : "";
  return hosts.slice(0, SHOWN_HOSTS).join(", ") + more;
}

/** An answer that depends on the reports and the groups, kept up to date. */
export function useAboutFleet<T>(name: string, fields: object) {
  const inputs = [useCell(agentsPrefix), JSON.stringify(fields)];
  return useAnswer<T>(name, () => fields, inputs, { spans: ["status", "rollout"].map(prefixOf).map(below) });
}

export const useFleet = (group?: string) => useAboutFleet<FleetStatus>("fleet", { group });

/** Of more keys, only their folders are sent. */
const MOST_KEYS = 5000;

/** The groups that follow these keys or folders, and the stopped keys that go out with a write to them. */
export function effectsOf(all: Bytes[]) {
  const keys = all.length > MOST_KEYS ? [...new Set(all.map((key) => key.replace(/[^/]*$/, "")))] : all;
  return inquire<{ groups: string[]; returning: string[] }>("effects", { keys });
}
