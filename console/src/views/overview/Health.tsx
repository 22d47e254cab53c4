/** The findings of `etcd-pyctl doctor`, as this page can see them. */

import { useState } from "preact/hooks";
import { call } from "../../api/gateway";
import { user } from "../../api/identity";
import { session } from "../../api/link";
import { readMembers } from "../../api/members";
import { findingsOf, METRICS, type Seen, votersIn } from "../../model/findings";
import { tolerance } from "../../model/quorum";
import { t } from "../../strings";
import { useLoad } from "../../ui/hooks";
import { Badge, Section, Wait } from "../../ui/parts";
import { type Observed, observe } from "../cluster/samples";

const INTERVAL_S = 5;

/** Each member reads all its keys for this, so it is done only on request. */
async function hashesOf(members: Observed[]): Promise<Map<string, Seen["hash"]>> {
  const voters = members.filter(({ status, isLearner }) => status && !isLearner);
  const revision = BigInt(Math.min(...voters.map(({ status }) => Number(status?.header.revision))));
  const read = async ({ name, origin }: Observed) => {
    const { compact_revision, hash } = await call("HashKV", { revision }, { member: origin });
    return [name, [compact_revision, hash]] as [string, Seen["hash"]];
  };
  return new Map(await Promise.all(voters.map(read)));
}

async function examine() {
  const members = await Promise.all(
    (await readMembers()).map((each) => observe(each, Object.values(METRICS))),
  );
  const alarms = tolerance(votersIn(members)) < 0 ? [] : (await call("Alarm", {})).alarms;
  // A member that has asked this browser for a certificate admits no stranger.
  return { members, alarms, isOpen: !user().name && !session.certificate, nowS: Date.now() / 1000 };
}

export function Health() {
  const examined = useLoad(examine, [], INTERVAL_S);
  const [comparisons, setComparisons] = useState(0);
  const hashes = useLoad(
    async () => (comparisons ? hashesOf(examined.value?.members ?? []) : null),
    [comparisons],
  );
  const compare = (
    <button onClick={() => setComparisons(comparisons + 1)}>{t("Compare the members' keys")}</button>
  );
  return (
    <Section title={t("Health")} actions={user().isRoot && compare}>
      <Wait of={examined}>
        {(cluster) => {
          const members = cluster.members.map((each) => ({ ...each, hash: hashes.value?.get(each.name) }));
          const findings = findingsOf({ ...cluster, members });
          const voters = votersIn(members);
          const numbers = { ...voters, survives: Math.max(0, tolerance(voters)) };
          return (
            <>
              <p>
                {!findings.length && <Badge tone="good">{t("No findings")}</Badge>}{" "}
                {t(
                  "Voters that answer: {running} of {total}; failures that the cluster survives: {survives}.",
                  numbers,
                )}
              </p>
              {findings.map(({ level, check, text, fix }) => (
                <div class={`finding ${level === "critical" ? "bad" : "warn"}`} data-check={check}>
                  <p>{text}</p>
                  <p class="literal">{fix}</p>
                </div>
              ))}
              <Wait of={hashes}>
                {(found) =>
                  found && (
                    <p class="quiet">
                      {t("Members whose keys were compared: {count}.", { count: found.size })}
                    </p>
                  )
                }
              </Wait>
            </>
          );
        }}
      </Wait>
    </Section>
  );
}
