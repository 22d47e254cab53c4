/** Which value of a key each host runs. During a rollout, or after an undo, that is not the stored one. */

import { Code, hasCode } from "../../api/gateway";
import type { KeyValue } from "../../api/generated";
import { readKey } from "../../api/keys";
import { type Bytes } from "../../model/bytes";
import { t } from "../../strings";
import { useLoad } from "../../ui/hooks";
import { Badge, Literal, Problem, Wait } from "../../ui/parts";
import { useMasks } from "../../ui/secrets";
import { named, useAboutFleet } from "../fleet/hosts";
import { GroupLinks } from "../fleet/saved";
import { stateName } from "../fleet/State";

/** `readAt`: the revision at which it has read the value that it runs. "held": it keeps the last good value. */
type Reader = Record<"host" | "group" | "resource" | "state", string> & {
  isAlive: boolean;
  reloadPending: boolean;
  readAt: number | "changing" | "held" | "unknown";
};

const MOST_READS = 20;
const VALUE_BYTES = 200;

/** The key at each of these revisions, which descend; null if it did not exist. Compacted ones are left out. */
async function keyAt(name: Bytes, stored: KeyValue | undefined, revisions: number[]) {
  const found = new Map<number, KeyValue | null>();
  let [known, reads] = [stored, 0];
  for (const revision of revisions) {
    if (!known || revision < known.mod_revision) {
      if (++reads > MOST_READS) break;
      try {
        known = await readKey(name, BigInt(revision));
      } catch (error) {
        if (hasCode(error, Code.OUT_OF_RANGE)) continue;
        throw error;
      }
    }
    found.set(revision, known ?? null);
  }
  return found;
}

/** A host with what keeps it from being well. */
function hostText({ host, isAlive, state, reloadPending }: Reader): string {
  const remarks = [
    !isAlive && t("not alive"),
    state !== "APPLIED" && stateName(state),
    reloadPending && t("reload pending"),
  ].filter(Boolean);
  return remarks.length ? `${host} (${remarks.join(", ")})` : host;
}

function OtherValue({ kv }: { kv: KeyValue }) {
  const mask = useMasks(() => [kv], [kv.value]).value?.[0];
  return (
    <>
      <Badge tone="warn">{t("the value of revision {revision}", { revision: kv.mod_revision })}</Badge>
      {mask && <Literal of={mask.shown} most={VALUE_BYTES} />}
    </>
  );
}

export function OnHosts({ name, stored }: { name: Bytes; stored?: KeyValue }) {
  const found = useAboutFleet<Reader[]>("readers", { key: name });
  const readers = found.value ?? [];
  const revisions = [...new Set(readers.map(({ readAt }) => readAt))]
    .filter((each) => typeof each === "number")
    .sort((one, other) => other - one);
  const past = useLoad(() => keyAt(name, stored, revisions), [revisions.join(), stored?.mod_revision]);

  function verdictOf({ readAt }: Reader) {
    if (typeof readAt !== "number") return readAt;
    const kv = past.value?.get(readAt);
    if (kv === undefined) return "unknown";
    if (kv?.value === stored?.value && stored) return "stored";
    return kv ?? "absent";
  }
  const verdicts = {
    stored: <Badge tone="good">{t("the stored value")}</Badge>,
    absent: <Badge tone={stored ? "warn" : "good"}>{t("without this key")}</Badge>,
    changing: <Badge>{t("changing")}</Badge>,
    held: <Badge tone="warn">{t("the last good value")}</Badge>,
    unknown: <Badge tone="warn">{t("value not known")}</Badge>,
  };
  const rows = Map.groupBy(readers, (reader) => {
    const verdict = verdictOf(reader);
    return `${typeof verdict === "string" ? verdict : verdict.mod_revision} ${reader.resource}`;
  });
  const list = () => (
    <ul class="readers" aria-label={t("What the hosts run")}>
      {[...rows].map(([id, same]) => {
        const first = same[0] as Reader;
        const verdict = verdictOf(first);
        const words = { resource: first.resource, hosts: named(same.map(hostText)) };
        return (
          <li class="bar" key={id}>
            <span class="quiet">{t("Used by {resource} on {hosts}", words)}</span>
            {typeof verdict === "string" ? verdicts[verdict] : <OtherValue kv={verdict} />}
          </li>
        );
      })}
    </ul>
  );
  if (!readers.length) return null;
  return (
    <>
      <div class="bar">
        <h3 class="grow">{t("What the hosts run")}</h3>
        <GroupLinks groups={readers.map(({ group }) => group)} />
      </div>
      <Problem error={found.error} />
      <Wait of={past}>{list}</Wait>
    </>
  );
}
