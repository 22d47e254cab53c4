/** Changes of the members. Each dialog first explains what the change does to the quorum. */

import { useState } from "preact/hooks";
import { call } from "../../api/gateway";
import type { MemberAddResponse } from "../../api/generated";
import { quorumOf, tolerance, type Voters, votersOf } from "../../model/quorum";
import { t } from "../../strings";
import { ask, Dialog, show } from "../../ui/dialogs";
import { Field } from "../../ui/parts";
import type { Observed } from "./samples";

/** A deposed leader can still name itself, but with an older term. */
export function leaderOf(members: Observed[]): Observed | undefined {
  const claiming = members.filter(({ ID, status }) => status?.leader === ID);
  return claiming.sort((one, other) =>
    Number((other.status?.raftTerm ?? 0n) - (one.status?.raftTerm ?? 0n)),
  )[0];
}

export const votersNow = (members: Observed[]) =>
  votersOf(members.map(({ isLearner, status }) => ({ isLearner, isRunning: !!status })));

export function Quorum({ voters, label }: { voters: Voters; label?: string }) {
  const spare = tolerance(voters);
  const facts = t("Voting members: {total}, reachable: {running}, quorum: {quorum}.", {
    ...voters,
    quorum: quorumOf(voters.total),
  });
  const effect =
    spare < 0
      ? t("Without a quorum the cluster accepts no change.")
      : spare === 0
        ? t("One more failure stops the cluster.")
        : t("Further members that may fail: {count}.", { count: spare });
  return (
    <p class={`note ${spare < 0 ? "bad" : spare === 0 ? "warn" : "good"}`}>
      {label && <strong>{label}</strong>}
      {facts} {effect}
    </p>
  );
}

const Effect = ({ now, afterwards }: { now: Voters; afterwards: Voters }) => (
  <>
    <Quorum label={t("Now")} voters={now} />
    <Quorum label={t("Afterwards")} voters={afterwards} />
  </>
);

export function askToRemove(members: Observed[], member: Observed) {
  ask({
    title: t("Remove {name}?", { name: member.name }),
    action: t("Remove"),
    isDangerous: true,
    children: (
      <>
        <Effect now={votersNow(members)} afterwards={votersNow(members.filter((each) => each !== member))} />
        <p>{t("The member stops, and its data directory cannot be used again.")}</p>
      </>
    ),
    run: () => call("MemberRemove", { ID: member.ID }),
  });
}

export function askToPromote(members: Observed[], member: Observed) {
  const promoted = members.map((each) => (each === member ? { ...each, isLearner: false } : each));
  ask({
    title: t("Let {name} vote?", { name: member.name }),
    action: t("Promote"),
    children: <Effect now={votersNow(members)} afterwards={votersNow(promoted)} />,
    run: () => call("MemberPromote", { ID: member.ID }),
  });
}

export function askToMoveLeader(leader: Observed, member: Observed) {
  ask({
    title: t("Make {name} the leader?", { name: member.name }),
    action: t("Make leader"),
    children: <p>{t("Changes wait for a moment. The quorum stays as it is.")}</p>,
    run: () => call("MoveLeader", { targetID: member.ID }, { member: leader.origin }),
  });
}

export const askToAdd = (members: Observed[]) =>
  show((onClose) => <AddDialog members={members} onClose={onClose} />);

/** The settings of the new member, as `etcdctl member add` prints them. */
function environmentOf(name: string, { member, members }: MemberAddResponse): string {
  const peers = members.flatMap((each) =>
    each.peerURLs.map((url) => `${each.ID === member.ID ? name : each.name}=${url}`),
  );
  const settings = {
    NAME: name,
    INITIAL_CLUSTER: peers.join(),
    INITIAL_ADVERTISE_PEER_URLS: member.peerURLs.join(),
    INITIAL_CLUSTER_STATE: "existing",
  };
  // Administrators paste it into a shell, and other members choose their own names.
  const quoted = (text: string) => `'${text.replaceAll("'", "'\\''")}'`;
  return Object.entries(settings)
    .map(([setting, text]) => `ETCD_${setting}=${quoted(text)}`)
    .join("\n");
}

function AddDialog({ members, onClose }: { members: Observed[]; onClose(): void }) {
  const [isLearner, setLearner] = useState(true);
  const now = votersNow(members);

  async function run(field: (name: string) => string) {
    const added = await call("MemberAdd", { peerURLs: [field("url")], isLearner });
    ask({
      title: t("Start the new member with these settings"),
      isWide: true,
      children: (
        <pre>
          <div>{environmentOf(field("name"), added)}</div>
        </pre>
      ),
    });
  }

  return (
    <Dialog title={t("Add member")} action={t("Add")} run={run} onClose={onClose}>
      <Field label={t("Name")}>
        <input name="name" required />
      </Field>
      <Field label={t("Peer URL")}>
        <input name="url" type="url" required placeholder="https://10.0.0.4:2380" />
      </Field>
      <label>
        <input type="checkbox" checked={isLearner} onChange={() => setLearner(!isLearner)} />{" "}
        {t("As a learner, which does not vote until it is promoted")}
      </label>
      <Effect now={now} afterwards={{ ...now, total: now.total + (isLearner ? 0 : 1) }} />
      {!isLearner && <p>{t("This holds until the new member has started.")}</p>}
    </Dialog>
  );
}
