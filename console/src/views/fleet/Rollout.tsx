/** One group of hosts. Its buttons write the same keys as `etcd-pyctl rollout`. */

import { call } from "../../api/gateway";
import { mayRequest } from "../../api/rollouts";
import { quoted } from "../../model/findings";
import { isChanging, isWell, textOf } from "../../model/fleet";
import { policyOptions } from "../../model/policy";
import { canPromote, canResume, canUndo, haltRecord, resumeDeletions } from "../../model/rolloutActions";
import {
  type Group,
  hasSharedName,
  type Incident,
  isStopped,
  isUndoInForce,
  type Progress,
  STATES,
  stateOf,
  withoutErrors,
} from "../../model/rollouts";
import type { Situation } from "../../model/situations";
import { count, duration } from "../../model/units";
import { t } from "../../strings";
import { ask, show } from "../../ui/dialogs";
import { useNowS } from "../../ui/hooks";
import { Badge, Field, Section } from "../../ui/parts";
import { link } from "../../ui/place";
import { Earlier } from "./Earlier";
import { templateRemarks } from "./FleetFindings";
import { named } from "./hosts";
import { PromoteDialog, signature, UndoDialog } from "./Review";
import { ChangeList } from "./RolloutChanges";
import { Stages } from "./Stages";
import { RolloutState, stateName } from "./State";

const SHOWN_INCIDENTS = 10;

function Policy({ group: { policy } }: { group: Group }) {
  const options = policy && policyOptions(policy);
  return (
    <p class="long">
      <span class="quiet">{t("Policy")}</span> <bdi>{options || t("as in agent.toml")}</bdi>{" "}
      {policy && <bdi class="quiet">{textOf(policy.by)}</bdi>}
    </p>
  );
}

/** `situation` stands above it on the page, with the cause, the changes and the advised button. */
function Course({ group, rollout, situation }: { group: Group; rollout: Progress; situation?: Situation }) {
  const { resource, part, number, state, isUndone, exposed, failed } = rollout;
  const reason = withoutErrors(rollout.reason, [situation?.cause ?? "", group.halt?.error ?? ""]);
  const advised = situation?.remedy?.kind;
  const asked = { group, latest: rollout };
  // A promotion does not make a probe pass. It would only take the canary's stage away.
  const mayPromote = canPromote(rollout) && !rollout.waitsForProbe && mayRequest(group, `promote/${part}`);
  const lists = [
    [t("Has reached"), state === "done" || isUndone ? [] : exposed.filter((host) => !failed.includes(host))],
    [t("Not alive since it reached them"), rollout.dead],
    [t("Waits for"), rollout.waiting],
    [t("Not applied on"), failed],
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
        <RolloutState of={rollout} />
        <span class="grow long">{reason}</span>
        {mayPromote && advised !== "promote" && (
          <button onClick={() => show((onClose) => <PromoteDialog {...asked} onClose={onClose} />)}>
            {t("Promote")}
          </button>
        )}
        {canUndo(rollout) && advised !== "undo" && mayRequest(group, `undo/${part}`) && (
          <button
            onClick={() => show((onClose) => <UndoDialog {...asked} first={number} onClose={onClose} />)}
          >
            {t("Undo")}
          </button>
        )}
      </div>
      <Stages group={group} rollout={rollout} />
      {!situation && <ChangeList rollout={rollout} />}
      {state === "done" && rollout.cause && !reason.includes(rollout.cause) && (
        <p class="long">{rollout.cause}</p>
      )}
      {lists.map(
        ([title, names]) =>
          names.length > 0 && (
            <p class="long">
              <span class="quiet">{title}</span> <bdi>{names.join(", ")}</bdi>
            </p>
          ),
      )}
      <Probing group={group} rollout={rollout} />
      <Earlier group={group} latest={rollout} />
    </div>
  );
}

/** The command that forces a change past its probe. */
function Probing({ group, rollout }: { group: Group; rollout: Progress }) {
  const isWaiting = group.hosts.some(
    ({ isAlive, resources }) =>
      isAlive &&
      resources.some(
        ({ name, state, held }) => name === rollout.resource && state === "WAITING_PROBE" && !held.length,
      ),
  );
  if (!(isWaiting || rollout.waitsForProbe) || rollout.isUndone) return null;
  return (
    <>
      <p class="note">{t("Only if this outage is meant on all hosts:")}</p>
      <p class="literal long">
        etcd-pyctl rollout force {quoted(group.name)} --resource {quoted(rollout.resource)}
      </p>
    </>
  );
}

/** `situations`: what the page shows above the groups. */
export function Rollout({ group, situations }: { group: Group; situations: Situation[] }) {
  const { hosts, slots, failures, halt, held } = group;
  const own = situations.filter((each) => each.group === group);
  const rollouts = group.rollouts.toSorted(
    (one, other) => STATES.indexOf(one.state) - STATES.indexOf(other.state),
  );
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
  // Hosts that rightly keep the last good state are neither up to date nor behind.
  const isHeldBack =
    held.length > 0 ||
    rollouts.some(
      (each) => isUndoInForce(each) || (isStopped(each) && each.state !== "paused" && !each.waitsForGroup),
    );
  // One error stands in a situation, and in the rollback of each host. It is shown once.
  const errorAt = (at: number) => {
    const error = failures[at]?.error ?? "";
    const stated = [...own.map(({ cause }) => cause), ...failures.slice(0, at).map((each) => each.error)];
    return stated.some((text) => withoutErrors(text, [error]) !== text) ? "" : error;
  };
  const remarks = templateRemarks(group);
  const stopped = hosts.filter(({ isAlive }) => !isAlive).map(({ name }) => name);
  const actions = (
    <>
      {state ? (
        <RolloutState of={{ state }} />
      ) : held.length ? (
        <Badge tone="bad">{t("parts are held")}</Badge>
      ) : !hosts.length ? (
        <Badge tone="warn">{t("no reports")}</Badge>
      ) : done < hosts.length || remarks.length || hasSharedName(group) ? (
        <Badge tone="warn">{t("not up to date")}</Badge>
      ) : (
        <Badge tone="good">{t("up to date")}</Badge>
      )}
      {mayRequest(group, "halt") && !group.halt && (
        <button onClick={() => askToHalt(group)}>{t("Halt")}</button>
      )}
      {mayRequest(group, "halt") &&
        canResume(group) &&
        !own.some(({ remedy }) => remedy?.kind === "resume") && (
          <button onClick={() => askToResume(group)}>{t("Resume")}</button>
        )}
    </>
  );
  return (
    <Section title={t("Rollout of group {name}", { name: group.name })} actions={actions}>
      {!isHeldBack && (
        <div class="bar">
          <progress
            class="grow"
            aria-label={t("Hosts that are up to date")}
            value={done}
            max={hosts.length || 1}
          />
          {t("{done} of {total} hosts have finished", { done: count(done), total: count(hosts.length) })}
        </div>
      )}
      <Policy group={group} />
      {stopped.length > 0 && (
        <p class="note warn">
          {t("These hosts have no running agent, and may have an older version: {hosts}", {
            hosts: named(stopped),
          })}
        </p>
      )}
      {remarks.map((text) => (
        <p class="note warn">{text}</p>
      ))}
      {rollouts.map((rollout) => (
        <Course
          key={rollout.part}
          group={group}
          rollout={rollout}
          situation={own.find((each) => each.rollout === rollout)}
        />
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
      {halt && !own.some(({ kind }) => kind === "halt") && (
        <p class="note bad">{t("Halted by {host} {time} ago.", told(halt))}</p>
      )}
      {slots.slice(0, SHOWN_INCIDENTS).map((slot) => (
        <p>{t("{host} has been applying revision {revision} of {resource} for {time}.", told(slot))}</p>
      ))}
      {failures.slice(0, SHOWN_INCIDENTS).map((failure, at) => (
        <p>
          {t("{host} rolled back revision {revision} of {resource} {time} ago.", told(failure))} {errorAt(at)}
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

export function askToResume(group: Group) {
  const success = resumeDeletions(group).map((request_delete_range) => ({ request_delete_range }));
  ask({
    title: t("Resume group {name}?", { name: group.name }),
    action: t("Resume"),
    children: <p>{t("The halt ends. What was undone or rolled back stays stopped.")}</p>,
    run: () => call("Txn", { success }),
  });
}
