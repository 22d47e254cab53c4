/** The reports of the agents, kept up to date. */

import { useMemo } from "preact/hooks";
import { type Bytes, unescaped } from "../../model/bytes";
import { type Host, hostsOf } from "../../model/fleet";
import { LAST_GOOD } from "../../model/internalKeys";
import { below } from "../../model/spans";
import { count } from "../../model/units";
import { t } from "../../strings";
import { type Loaded, useFollow } from "../../ui/hooks";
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

export function useHosts(): Loaded<Host[]> {
  const prefix = prefixOf("status");
  const reports = useFollow(below(prefix));
  const value = useMemo(() => reports.value && hostsOf(prefix, reports.value), [reports.value]);
  return { ...reports, value };
}
