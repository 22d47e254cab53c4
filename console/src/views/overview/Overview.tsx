/** The first page: what is wrong, the rollouts and proposals that need a person, and the latest changes. */

import { groupsOf, needsAttention } from "../../model/rollouts";
import { below } from "../../model/spans";
import { useFollow } from "../../ui/hooks";
import { Problem } from "../../ui/parts";
import { prefixOf, useHosts } from "../fleet/hosts";
import { Rollout } from "../fleet/Rollout";
import { Health } from "./Health";
import { LatestChanges } from "./LatestChanges";
import { Proposals } from "./Proposals";

export function Overview() {
  const hosts = useHosts();
  const rollouts = useFollow(below(prefixOf("rollout")));
  const groups = groupsOf(prefixOf("rollout"), rollouts.value ?? [], hosts.value ?? []);
  return (
    <>
      <div class="tiles">
        <Health hosts={hosts.value} rollouts={rollouts.value} groups={groups} />
        {groups.filter(needsAttention).map((group) => (
          <Rollout key={group.top} group={group} isBesideFindings />
        ))}
      </div>
      <Problem error={rollouts.error ?? hosts.error} />
      <Proposals />
      <LatestChanges />
    </>
  );
}
