/** The first page: what is wrong, the rollouts and proposals that need a person, and the latest changes. */

import { groupsOf } from "../../model/rollouts";
import { situationsOf } from "../../model/situations";
import { below } from "../../model/spans";
import { useFollow } from "../../ui/hooks";
import { Problem } from "../../ui/parts";
import { Attention } from "../fleet/Attention";
import { prefixOf, useHosts } from "../fleet/hosts";
import { Health } from "./Health";
import { LatestChanges } from "./LatestChanges";
import { Proposals } from "./Proposals";

export function Overview() {
  const hosts = useHosts();
  const rollouts = useFollow(below(prefixOf("rollout")));
  const groups = groupsOf(prefixOf("rollout"), rollouts.value ?? [], hosts.value ?? []);
  return (
    <>
      <Attention situations={situationsOf(groups, hosts.value ?? [])} />
      <Health hosts={hosts.value} rollouts={rollouts.value} groups={groups} />
      <Problem error={rollouts.error ?? hosts.error} />
      <Proposals />
      <LatestChanges />
    </>
  );
}
