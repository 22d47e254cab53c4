/** What `etcd-pyctl doctor` and `etcd-pyctl fleet` say about hosts and groups, for the overview and the fleet. */

import type { KeyValue } from "../../api/generated";
import type { Finding } from "../../model/findings";
import { documentOf, type Host, isWell } from "../../model/fleet";
import type { Cluster } from "../../model/observed";
import { type Group, otherTemplates, recordsOf } from "../../model/rollouts";
import { stagesOf } from "../../model/stages";
import { t } from "../../strings";
import { named, prefixOf } from "./hosts";

/** `rollouts`: the keys of the groups. */
export function fleetOf(hosts: Host[], rollouts: KeyValue[]): Pick<Cluster, "agents" | "rollouts"> {
  const agentOf = ({ isAlive, resources, certificateExpires, hasRefusedReload }: Host) => ({
    running: isAlive,
    reload_refused: hasRefusedReload,
    certificate_expires: certificateExpires,
    failed: resources
      .filter(({ state }) => state === "FAILED" || state === "ROLLED_BACK")
      .map(({ name }) => name),
    failing: resources.filter(({ state, error }) => state === "APPLYING" && error).map(({ name }) => name),
    crashing: resources.filter(({ isCrashing }) => isCrashing).map(({ name }) => name),
    served: resources.flatMap(({ served }) => served),
    waiting: resources
      .filter(({ state }) => state === "WAITING_PROBE")
      .map(({ name, error }): [string, string] => [name, error]),
  });
  const records = rollouts
    .map(({ key, value }) => [key.slice(prefixOf("rollout").length), value] as const)
    .filter(([key]) => /^[^/]*\/(state|halt|coordinator|policy|settings|member)(\/|$)/.test(key));
  return {
    agents: Object.fromEntries(hosts.map((host) => [host.name, agentOf(host)])),
    rollouts: Object.fromEntries(records.map(([key, value]) => [key, documentOf(value)])),
  };
}

/** The checks whose findings a page shows as situations, above all others. */
const SITUATIONS = ["rollout", "probe", "resources"];

export const FindingList = ({ findings }: { findings: Finding[] }) => (
  <>
    {findings
      .filter(({ check }) => !SITUATIONS.includes(check))
      .map(({ level, check, text, fix }) => (
        <div class={`finding ${level === "critical" ? "bad" : "warn"}`} data-check={check}>
          <p>{text}</p>
          <p class="literal">{fix}</p>
        </div>
      ))}
  </>
);

/** What is no fault, but keeps a page from saying that all is well. */
export function remarksOn(hosts: Host[], groups: Group[]): string[] {
  const behind = hosts.filter((host) => !isWell(host)).map(({ name }) => name);
  return [
    ...(behind.length ? [t("Not up to date: {hosts}", { hosts: named(behind) })] : []),
    ...groups.flatMap(templateRemarks),
  ];
}

export const templateRemarks = (group: Group) =>
  otherTemplates(group).map(({ resource, hosts }) =>
    t("In {group}, these hosts have other templates for {resource}: {hosts}", {
      group: group.name,
      resource,
      hosts: named(hosts),
    }),
  );

/** What would let a wrong value do harm. */
export function risksOf(hosts: Host[], groups: Group[]): string[] {
  const lacksCanary = (group: Group) =>
    recordsOf(group, "member/").length > 1 &&
    recordsOf(group, "settings/").some(([part]) => stagesOf(group, part).length === 1);
  const resources = hosts.flatMap(({ isAlive, resources }) => (isAlive ? resources : []));
  const untested = [...new Set(resources.filter(({ isUntested }) => isUntested).map(({ name }) => name))];
  return [
    ...groups.filter(lacksCanary).map(({ name }) => t("The group {name} has no canary.", { name })),
    ...(untested.length
      ? [t("Neither a probe nor a health check protects {names}.", { names: named(untested.sort()) })]
      : []),
  ];
}
