/** The first page: what is wrong, the rollouts and proposals that need a person, and the latest changes. */

import { Problem } from "../../ui/parts";
import { Attention } from "../fleet/Attention";
import { useFleet } from "../fleet/hosts";
import { Health } from "./Health";
import { LatestChanges } from "./LatestChanges";
import { Proposals } from "./Proposals";

export function Overview() {
  const fleet = useFleet();
  return (
    <>
      {fleet.value && <Attention {...fleet.value} />}
      <Problem error={fleet.error} />
      <Health />
      <Proposals />
      <LatestChanges />
    </>
  );
}
