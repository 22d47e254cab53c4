/** Leads from a write to the rollouts that take it to the hosts. */

import { readable } from "../../api/keys";
import type { Bytes } from "../../model/bytes";
import { below } from "../../model/spans";
import { t } from "../../strings";
import { notify } from "../../ui/dialogs";
import { link } from "../../ui/place";
import { effectsOf, prefixOf } from "./hosts";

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

/** Confirm a write of these keys or folders at once, and add the links when the groups are known. */
export function notifyWritten(text: string, written: { key: Bytes }[]): void {
  const addLinks = notify(text);
  effectsOf(written.map(({ key }) => key))
    .then(({ groups }) => groups.length > 0 && addLinks(<GroupLinks groups={groups} />))
    .catch(console.info); // The write has succeeded all the same.
}

export const notifySaved = (revision: bigint, changes: { key: Bytes }[]) =>
  notifyWritten(t("Saved at revision {revision}.", { revision }), changes);
