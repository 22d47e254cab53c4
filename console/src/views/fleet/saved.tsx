/** Leads from a write to the rollouts that take it to the hosts. */

import { readable, readAll } from "../../api/keys";
import { type Bytes, fromText } from "../../model/bytes";
import { hostsOf } from "../../model/fleet";
import { below, single, type Span, within } from "../../model/spans";
import { t } from "../../strings";
import { notify } from "../../ui/dialogs";
import { link } from "../../ui/place";
import { prefixOf } from "./hosts";

const SHOWN_GROUPS = 5;

export function GroupLinks({ groups }: { groups: string[] }) {
  const names = [...new Set(groups)].filter(Boolean).sort();
  if (!readable(below(prefixOf("rollout"))).length) return null;
  if (names.length > SHOWN_GROUPS) return <a href={link("fleet")}>{t("Show all groups")}</a>;
  return (
    <>
      {names.map((name) => (
        <a href={link("fleet", { group: name })}>{t("Rollout of group {name}", { name })}</a>
      ))}
    </>
  );
}

/** The groups with a host that reports to follow any of these keys. */
async function groupsFollowing(written: Span[]): Promise<string[]> {
  const { kvs } = await readAll(readable(below(prefixOf("status"))));
  const isWritten = (root: string) =>
    [single(fromText(root)), below(fromText(`${root}/`))].some((span) => within(written, span).length > 0);
  const byGroup = Map.groupBy(hostsOf(prefixOf("status"), kvs), ({ group }) => group);
  return [...byGroup].flatMap(([group, hosts]) => {
    const roots = new Set(hosts.flatMap(({ resources }) => resources.flatMap(({ keys }) => keys)));
    return group && [...roots].some(isWritten) ? [group] : [];
  });
}

/** Confirm a write at once, and add the links when the reports have been read. */
export function notifyWritten(text: string, written: Span[]): void {
  const addLinks = notify(text);
  groupsFollowing(written)
    .then((groups) => groups.length > 0 && addLinks(<GroupLinks groups={groups} />))
    .catch(console.info); // The write has succeeded all the same.
}

export const notifySaved = (revision: bigint, changes: { key: Bytes }[]) =>
  notifyWritten(t("Saved at revision {revision}.", { revision }), spansOf(changes));

export const spansOf = (changes: { key: Bytes }[]) => changes.map(({ key }) => single(key));
