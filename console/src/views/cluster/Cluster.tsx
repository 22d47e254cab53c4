/** The view of the cluster: members, alarms, charts, and maintenance. */

import { useEffect } from "preact/hooks";
import { call } from "../../api/gateway";
import { user } from "../../api/identity";
import { count, hexId, size } from "../../model/units";
import { t } from "../../strings";
import { act, notify } from "../../ui/dialogs";
import { useCell, useLoad } from "../../ui/hooks";
import { Badge, Section, Table, Wait } from "../../ui/parts";
import { Chart } from "./Chart";
import {
  askToAdd,
  askToMoveLeader,
  askToPromote,
  askToRemove,
  leaderOf,
  Quorum,
  votersNow,
} from "./membership";
import { CHARTS, cluster, keepSampling, type Observed } from "./samples";
import { askForBackup, askToCompact, askToDisarm } from "./maintenance";

const FEW_DAYS = 30;
const ALARM_CHECK_S = 10;

export function Cluster() {
  useEffect(() => void keepSampling(), []);
  const { members, points, error } = useCell(cluster);
  return (
    <Wait of={{ value: members, error, reload: keepSampling }}>
      {(members) => (
        <>
          <Alarms members={members} />
          <Members members={members} isStale={!!error} />
          <div class="tiles charts">
            {CHARTS.map(({ title }, index) => (
              <Chart title={t(title)} index={index} members={members} points={points} />
            ))}
          </div>
        </>
      )}
    </Wait>
  );
}

function Role({ member, leader }: { member: Observed; leader?: Observed }) {
  if (!member.clientURLs.length) return <Badge tone="warn">{t("not started")}</Badge>;
  if (!member.origin) return <Badge tone="warn">{t("unknown: reload the page")}</Badge>;
  if (!member.status) return <Badge tone="bad">{t("unreachable")}</Badge>;
  return member === leader ? (
    <Badge tone="good">{t("leader")}</Badge>
  ) : (
    <Badge>{member.isLearner ? t("learner") : t("follower")}</Badge>
  );
}

function Members({ members, isStale }: { members: Observed[]; isStale: boolean }) {
  const leader = leaderOf(members);
  const revision = leader?.status?.header.revision;
  const actions = user().isRoot && (
    <>
      <button onClick={() => askToAdd(members)}>{t("Add member")}</button>
      <button onClick={() => askToCompact(revision)}>{t("Compact")}</button>
      <button onClick={askForBackup}>{t("Back up now")}</button>
    </>
  );
  const defragment = ({ origin, name }: Observed) =>
    act(() =>
      call("Defragment", {}, { member: origin }).then(() =>
        notify(t("{name} returns its free space.", { name })),
      ),
    );

  function cells(member: Observed) {
    const { status, sample } = member;
    const days = sample?.certificateDays;
    const lag = status && leader?.status && leader.status.raftIndex - status.raftAppliedIndex;
    return [
      <div class="stack">
        <strong class="long">{member.name}</strong>
        <span class="quiet long">{member.clientURLs[0] ?? member.peerURLs[0]}</span>
      </div>,
      <span class="literal">{hexId(member.ID)}</span>,
      <Role member={member} leader={leader} />,
      status && (
        <div class="stack">
          {member.release && <span>etcd-py {member.release}</span>}
          <span class="quiet">etcd {status.version}</span>
        </div>
      ),
      status && `${count(status.raftIndex)} / ${count(status.raftAppliedIndex)}`,
      lag !== undefined && count(lag > 0n ? lag : 0n),
      status && `${size(status.dbSizeInUse)} / ${size(status.dbSize)}`,
      days === undefined ? (
        "–"
      ) : (
        <Badge tone={days < FEW_DAYS ? "bad" : "good"}>
          {t("{count} days", { count: Math.floor(days) })}
        </Badge>
      ),
      user().isRoot && (
        <div class="bar">
          <button disabled={!status} onClick={() => defragment(member)}>
            {t("Defragment")}
          </button>
          <button onClick={() => askToRemove(members, member)}>{t("Remove")}</button>
          {member.isLearner && <button onClick={() => askToPromote(members, member)}>{t("Promote")}</button>}
          {leader && status && member !== leader && !member.isLearner && (
            <button onClick={() => askToMoveLeader(leader, member)}>{t("Make leader")}</button>
          )}
        </div>
      ),
    ];
  }

  const heads = [
    t("Member"),
    "ID",
    t("Role"),
    t("Version"),
    t("Committed / applied"),
    t("Lag"),
    t("In use / file"),
    t("Certificates"),
    t("Action"),
  ];
  return (
    <Section title={t("Members")} actions={actions}>
      {isStale && <p class="note warn">{t("These figures are not up to date.")}</p>}
      <Quorum voters={votersNow(members)} />
      <Table label={t("All members")} heads={heads} items={members} keyOf={({ ID }) => hexId(ID)}>
        {cells}
      </Table>
      {leader?.status && (
        <p class="quiet">
          {t("Cluster {id}, term {term}, revision {revision}, quota {quota}", {
            id: hexId(leader.status.header.cluster_id),
            term: leader.status.raftTerm,
            revision: leader.status.header.revision,
            quota: size(leader.status.dbSizeQuota),
          })}
        </p>
      )}
    </Section>
  );
}

function Alarms({ members }: { members: Observed[] }) {
  // Listing alarms goes through the log, so it is done only when a status mentions one.
  const mentioned = members
    .flatMap(({ status }) => status?.errors ?? [])
    .filter((error) => error.includes("alarm:"));
  const read = async () => (mentioned.length ? (await call("Alarm", { action: "GET" })).alarms : []);
  const alarms = useLoad(read, [[...new Set(mentioned)].join()], ALARM_CHECK_S);
  return (
    <>
      {alarms.value?.map((alarm) => {
        const name = members.find(({ ID }) => ID === alarm.memberID)?.name ?? hexId(alarm.memberID);
        return (
          <p class="note bad" role="alert">
            {t("{name} has raised the alarm {alarm}. The cluster refuses puts.", {
              name,
              alarm: alarm.alarm,
            })}
            {user().isRoot && (
              <button onClick={() => askToDisarm(alarm, alarms.reload)}>{t("Disarm")}</button>
            )}
          </p>
        );
      })}
    </>
  );
}
