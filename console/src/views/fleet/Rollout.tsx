/** One group of hosts. Its buttons write the same keys as `etcd-pyctl rollout`. */

import { call } from "../../api/gateway";
import { mayRequest } from "../../api/rollouts";
import { quoted } from "../../model/findings";
import { isChanging, isWell, textOf } from "../../model/fleet";
import { policyOptions } from "../../model/policy";
import { canPromote, canUndo, haltRecord, resumeDeletions } from "../../model/rolloutActions";
import {
  type Group,
  hasSharedName,
  type Incident,
  isUndoInForce,
  type Progress,
  type State,
  stateOf,
  withoutErrors,
} from "../../model/rollouts";
import { count, duration } from "../../model/units";
import { t } from "../../strings";
import { ask, show } from "../../ui/dialogs";
import { useNowS } from "../../ui/hooks";
import { Badge, Field, Section, type Tone } from "../../ui/parts";
import { link } from "../../ui/place";
import { Earlier } from "./Earlier";
import { templateRemarks } from "./FleetFindings";
import { named } from "./hosts";
import { PromoteDialog, signature, UndoDialog } from "./Review";
import { ChangeList, mayRestore, RestoreDialog, Returning, RolloutDiff } from "./RolloutChanges";
import { Stages } from "./Stages";
import { stateName } from "./State";

const SHOWN_INCIDENTS = 10;
const TONES: Record<State, Tone> = {
  halted: "bad",
  blocked: "bad",
  paused: "warn",
  "in progress": "plain",
  done: "good",
};

function StateBadge({ state }: { state: State }) {
  const names = {
    halted: t("halted"),
    blocked: t("blocked"),
    paused: t("paused"),
    "in progress": t("in progress"),
    done: t("done"),
  };
  return <Badge tone={TONES[state]}>{names[state]}</Badge>;
}

function Policy({ group: { policy } }: { group: Group }) {
  const options = policy && policyOptions(policy);
  return (
    <p class="long">
      <span class="quiet">{t("Policy")}</span> <bdi>{options || t("as in agent.toml")}</bdi>{" "}
      {policy && <bdi class="quiet">{textOf(policy.by)}</bdi>}
    </p>
  );
}

function Course({ group, rollout, reason }: { group: Group; rollout: Progress; reason: string }) {
  const { resource, part, number, state, next, isUndone } = rollout;
  const asked = { group, latest: rollout };
  // A promotion does not make a probe pass. It would only take the canary's stage away.
  const mayPromote = canPromote(rollout) && !rollout.waitsForProbe && mayRequest(group, `promote/${part}`);
  const lists = [
    [t("Has reached"), state === "done" ? [] : rollout.exposed],
    [t("Not alive since it reached them"), rollout.dead],
    [t("Waits for"), rollout.waiting],
    [t("Not applied on"), rollout.failed],
  ] as const;
  return (
    <div class="course">
      <div class="bar">
        <strong>
          <a href={link("fleet", { group: group.name })}>
            {" "}
            <bdi>{resource}</bdi> #{number}
          </a>
        </strong>
        <StateBadge state={state} />
        {isUndone && <Badge tone="warn">{state === "in progress" ? t("being undone") : t("undone")}</Badge>}
        <span class="grow long">{reason}</span>
        {mayPromote && (
          <button onClick={() => show((onClose) => <PromoteDialog {...asked} onClose={onClose} />)}>
            {t("Promote")}
          </button>
        )}
        {canUndo(rollout) && mayRequest(group, `undo/${part}`) && (
          <button
            onClick={() => show((onClose) => <UndoDialog {...asked} first={number} onClose={onClose} />)}
          >
            {t("Undo")}
          </button>
        )}
        {isUndoInForce(rollout) && mayRestore(rollout) && (
          <button onClick={() => show((onClose) => <RestoreDialog {...{ group, onClose }} />)}>
            {t("Restore the keys")}
          </button>
        )}
      </div>
      <Stages group={group} rollout={rollout} />
      <ChangeList rollout={rollout} />
      {lists.map(
        ([title, names]) =>
          names.length > 0 && (
            <p class="long">
              <span class="quiet">{title}</span> <bdi>{names.join(", ")}</bdi>
            </p>
          ),
      )}
      {state === "paused" && <RolloutDiff group={group} rollout={rollout} />}
      {next && <p class="literal long">{next}</p>}
      <Probing group={group} rollout={rollout} />
      <Earlier group={group} latest={rollout} />
    </div>
  );
}

/** The command that forces a change past its probe, and the hosts that wait unless the rollout names them. */
function Probing({ group, rollout }: { group: Group; rollout: Progress }) {
  const waiting = group.hosts.flatMap(({ name, isAlive, resources }) =>
    resources
      .filter((each) => isAlive && each.name === rollout.resource && each.state === "WAITING_PROBE")
      .map(({ error }) => ({ name, error })),
  );
  if (!waiting[0] || rollout.isUndone) return null;
  return (
    <>
      {!rollout.waitsForProbe && (
        <p class="note warn">
          {named(waiting.map(({ name }) => name))}: {waiting[0].error}
        </p>
      )}
      <p class="note">{t("Only if this outage is meant on all hosts:")}</p>
      <p class="literal long">
        etcd-pyctl rollout force {quoted(group.name)} --resource {quoted(rollout.resource)}
      </p>
    </>
  );
}

/** `isBesideFindings`: those tell why it has stopped. */
export function Rollout({ group, isBesideFindings }: { group: Group; isBesideFindings?: boolean }) {
  const { hosts, slots, failures, halt, rollouts } = group;
  const nowS = useNowS();
  const done = hosts.filter(isWell).length;
  const canaries = hosts.filter((host) => host.isCanary);
  const told = ({ host, resource, revision, atS }: Incident) => ({
    host,
    resource,
    revision,
    time: duration(nowS - atS),
  });
  const isRunning = slots.length > 0 || hosts.some(isChanging);
  const worst = stateOf(group);
  const state = worst !== "done" ? worst : isRunning ? "in progress" : undefined;
  const isStopped = state === "halted";
  // One error stands in the halt, in the rollout's reason and in the host's rollback. It is shown once.
  const errors = [halt, ...failures.slice(0, SHOWN_INCIDENTS)].map((each) => each?.error ?? "");
  const reasonOf = ({ state, reason }: Progress) =>
    isBesideFindings && !halt && (state === "blocked" || state === "halted")
      ? ""
      : withoutErrors(reason, errors);
  const stated = isBesideFindings && !halt ? rollouts.map(({ reason }) => reason) : [];
  const errorAt = (at: number) => {
    const error = errors[at] ?? "";
    return [...stated, ...errors.slice(0, at)].some((text) => withoutErrors(text, [error]) !== text)
      ? ""
      : error;
  };
  const remarks = templateRemarks(group);
  const stopped = hosts.filter(({ isAlive }) => !isAlive).map(({ name }) => name);
  const actions = (
    <>
      {state ? (
        <StateBadge state={state} />
      ) : !hosts.length ? (
        <Badge tone="warn">{t("no reports")}</Badge>
      ) : done < hosts.length || remarks.length || hasSharedName(group) ? (
        <Badge tone="warn">{t("not up to date")}</Badge>
      ) : (
        <Badge tone="good">{t("up to date")}</Badge>
      )}
      {mayRequest(group, "halt") && (
        <button onClick={() => (isStopped ? askToResume : askToHalt)(group)}>
          {isStopped ? t("Resume") : t("Halt")}
        </button>
      )}
    </>
  );
  return (
    <Section title={t("Rollout of group {name}", { name: group.name })} actions={actions}>
      <div class="bar">
        <progress
          class="grow"
          aria-label={t("Hosts that are up to date")}
          value={done}
          max={hosts.length || 1}
        />
        {t("{done} of {total} hosts", { done: count(done), total: count(hosts.length) })}
      </div>
      {!isBesideFindings && <Policy group={group} />}
      {stopped.length > 0 && (
        <p class="note warn">
          {t("These hosts have no running agent, and may have an older version: {hosts}", {
            hosts: named(stopped),
          })}
        </p>
      )}
      {!isBesideFindings && remarks.map((text) => <p class="note warn">{text}</p>)}
      {rollouts.map((rollout) => (
        <Course key={rollout.part} group={group} rollout={rollout} reason={reasonOf(rollout)} />
      ))}
      {canaries.length > 0 && (
        <div class="bar">
          <span class="quiet">{t("Canaries")}</span>
          {canaries.map((host) => (
            <Badge tone={isWell(host) ? "good" : "warn"}>
              <bdi>{host.name}</bdi>:{" "}
              {[...new Set(host.resources.map(({ state }) => stateName(state)))].join(", ")}
            </Badge>
          ))}
        </div>
      )}
      {halt && (
        <p class="note bad">
          {t("Halted by {host} {time} ago.", told(halt))} {!isBesideFindings && halt.error}
        </p>
      )}
      {slots.slice(0, SHOWN_INCIDENTS).map((slot) => (
        <p>{t("{host} has been applying revision {revision} of {resource} for {time}.", told(slot))}</p>
      ))}
      {failures.slice(0, SHOWN_INCIDENTS).map((failure, at) => (
        <p>
          {t("{host} rolled back revision {revision} of {resource} {time} ago.", told(failure))}{" "}
          {errorAt(at + 1)}
        </p>
      ))}
    </Section>
  );
}

function askToHalt(group: Group) {
  ask({
    title: t("Halt group {name}?", { name: group.name }),
    action: t("Halt"),
    children: (
      <>
        <p>{t("Hosts finish what they are applying. No other host starts until you resume.")}</p>
        <Field label={t("Reason")}>
          <input name="reason" />
        </Field>
      </>
    ),
    run: (field) => call("Put", haltRecord(group, signature(), field("reason"), Date.now() / 1000)),
  });
}

function askToResume(group: Group) {
  const success = resumeDeletions(group).map((request_delete_range) => ({ request_delete_range }));
  ask({
    title: t("Resume group {name}?", { name: group.name }),
    action: t("Resume"),
    children: (
      <>
        <p>{t("The waiting hosts apply the present keys. Recorded rollbacks are forgotten.")}</p>
        <Returning
          keys={group.rollouts
            .filter(isUndoInForce)
            .flatMap(({ keys, templates }) => (templates.length ? [...keys, t("Templates")] : keys))}
        />
      </>
    ),
    run: () => call("Txn", { success }),
  });
}
