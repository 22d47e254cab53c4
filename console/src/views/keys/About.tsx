/** Who has changed a key, and who uses it. */

import type { KeyValue } from "../../api/generated";
import { authorsOf } from "../../api/log";
import { type Bytes, toText } from "../../model/bytes";
import { type Host, isReading } from "../../model/fleet";
import { moment } from "../../model/units";
import { t } from "../../strings";
import { useLoad } from "../../ui/hooks";
import { named } from "../fleet/hosts";

export function LastChange({ stored: { key, mod_revision } }: { stored: KeyValue }) {
  const change = useLoad(
    async () => (await authorsOf(key, mod_revision, mod_revision)).get(mod_revision),
    [mod_revision],
  ).value;
  if (!change?.time) return <>–</>;
  const time = moment(Number(change.time) * 1000);
  return (
    <>
      {change.user ? t("{time} by {user}", { time, user: change.user }) : time}
      {change.note && (
        <>
          : <bdi>{change.note}</bdi>
        </>
      )}
    </>
  );
}

export function Readers({ name, hosts }: { name: Bytes; hosts: Host[] }) {
  const key = toText(name) ?? "";
  const pairs = hosts.flatMap((host) =>
    host.resources
      .filter((each) => isReading(each, key))
      .map((each) => ({ host: host.name, resource: each.name })),
  );
  return (
    <>
      {[...Map.groupBy(pairs, ({ resource }) => resource)].map(([resource, same]) => (
        <p class="quiet">
          {t("Used by {resource} on {hosts}", { resource, hosts: named(same.map(({ host }) => host)) })}
        </p>
      ))}
    </>
  );
}
