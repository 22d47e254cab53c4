/** The findings of `etcd-pyctl doctor`, as this page can see them. */

import { useState } from "preact/hooks";
import { examine, hashesOf } from "../../api/examination";
import type { KeyValue } from "../../api/generated";
import { user } from "../../api/identity";
import { readable } from "../../api/keys";
import { findingsOf } from "../../model/findings";
import type { Host } from "../../model/fleet";
import { type Cluster, standingOf, votersAmong } from "../../model/observed";
import type { Group } from "../../model/rollouts";
import { below } from "../../model/spans";
import { t } from "../../strings";
import { useLoad } from "../../ui/hooks";
import { Badge, Section, Wait } from "../../ui/parts";
import { link } from "../../ui/place";
import { FindingList, fleetOf, remarksOn, risksOf } from "../fleet/FleetFindings";
import { prefixOf } from "../fleet/hosts";

const INTERVAL_S = 5;

/** Undefined while they have not been read. `rollouts`: the keys of the groups. */
interface Props {
  hosts?: Host[];
  rollouts?: KeyValue[];
  groups: Group[];
}

function Findings({
  cluster,
  hasFleet,
  hosts = [],
  groups,
}: Props & { cluster: Cluster; hasFleet: boolean }) {
  const remarks = remarksOn(hosts, groups);
  const findings = findingsOf(cluster);
  const { running, unasked, survives } = standingOf(cluster.members);
  const numbers = {
    running: votersAmong(running),
    total: votersAmong(cluster.members),
    survives: Math.max(0, survives),
  };
  const unchecked = [
    ...unasked.map(({ name }) => t("{name}, which this browser cannot reach", { name })),
    ...running
      .filter(({ metrics }) => !Object.keys(metrics).length)
      .map(({ name }) => t("the metrics of {name}", { name })),
    ...(hasFleet ? [] : [t("agents and rollouts")]),
  ];
  return (
    <>
      <p>
        {!findings.length &&
          !remarks.length &&
          !groups.some(({ held }) => held.length) &&
          running.length > 0 && (
            <Badge tone={unchecked.length ? "plain" : "good"}>{t("No findings")}</Badge>
          )}{" "}
        {t(
          "Voters that answer: {running} of {total}; failures that the cluster survives: {survives}.",
          numbers,
        )}
      </p>
      <FindingList findings={findings} />
      {remarks.map((text) => (
        <p class="note warn">
          {text} <a href={link("fleet")}>{t("Fleet")}</a>
        </p>
      ))}
      {risksOf(hosts, groups).map((text) => (
        <p class="note">{text}</p>
      ))}
      {unchecked.length > 0 && (
        <p class="note">{t("Not checked: {what}.", { what: unchecked.join("; ") })}</p>
      )}
    </>
  );
}

export function Health(props: Props) {
  const examined = useLoad(examine, [], INTERVAL_S);
  const [comparisons, setComparisons] = useState(0);
  const hashes = useLoad(
    async () => (comparisons ? hashesOf(examined.value?.members ?? []) : null),
    [comparisons],
  );
  const compare = (
    <button onClick={() => setComparisons(comparisons + 1)}>{t("Compare the members' keys")}</button>
  );
  const mayRead = ["status", "rollout"].every((kind) => readable(below(prefixOf(kind))).length);
  return (
    <Section title={t("Health")} actions={user().isRoot && compare}>
      <Wait of={examined}>
        {(cluster) => {
          const members = cluster.members.map((each) => ({ ...each, hash: hashes.value?.get(each.id) }));
          return (
            <>
              <Findings
                {...props}
                cluster={{ ...cluster, ...fleetOf(props.hosts ?? [], props.rollouts ?? []), members }}
                hasFleet={mayRead && !!props.hosts && !!props.rollouts}
              />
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
