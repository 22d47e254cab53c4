/** The reports of the agents, kept up to date. */

import { useMemo } from "preact/hooks";
import { type Bytes, unescaped } from "../../model/bytes";
import { type Host, hostsOf } from "../../model/fleet";
import { below } from "../../model/spans";
import { type Loaded, useFollow } from "../../ui/hooks";
import { agentsPrefix } from "../../ui/place";

/** The beginning of the agents' keys of one kind, such as "/_agents/status/". */
export const prefixOf = (kind: string): Bytes =>
  unescaped(`${agentsPrefix.value.replace(/\/$/, "")}/${kind}/`);

export function useHosts(): Loaded<Host[]> {
  const prefix = prefixOf("status");
  const reports = useFollow(below(prefix));
  const value = useMemo(() => reports.value && hostsOf(prefix, reports.value), [reports.value]);
  return { ...reports, value };
}
