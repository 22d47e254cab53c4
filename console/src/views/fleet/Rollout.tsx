/** One group of hosts, with the buttons of `etcd-pyctl rollout`. */

import type { Course, Group, Host, Incident, Situation } from "../../model/fleet";
import { said } from "../../model/phrases";
import { count, duration } from "../../model/units";
import { t } from "../../strings";
import { useNowS } from "../../ui/hooks";
import { Badge, Section } from "../../ui/parts";
import { link } from "../../ui/place";
import { Earlier } from "./Earlier";
import { named } from "./hosts";
import { askToHalt, askToPromote, askToResume, askToUndo, mayRequest } from "./Review";
import { ChangeList } from "./RolloutChanges";
import { Stages } from "./Stages";
import { GroupState, resourceState, RolloutState } from "./State";

/** `situation` stands above it on the page, with the cause, the changes and the advised button. */
function Latest({ group, rollout, situation }: { group: Group; rollout: Course; situation?: Situation }) {
  const { resource, number, state, reason } = rollout;
  const advised = situation?.remedy?.kind;
  const target = { group: group.name, resource, number };
  const lists = [
    [t("Has reached"), rollout.reached],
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
        <RolloutState of={rollout} />
        <span class="grow long">{reason}</span>
        {rollout.canPromote && advised !== "promote" && mayRequest(group, `promote/${resource}`) && (
          <button onClick={() => askToPromote(target)}>{t("Promote")}</button>
        )}
        {rollout.canUndo && advised !== "undo" && mayRequest(group, `undo/${resource}`) && (
          <button onClick={() => askToUndo(target)}>{t("Undo")}</button>
        )}
      </div>
      <Stages rollout={rollout} />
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
      {rollout.force && (
        <>
          <p class="note">{t("Only if this outage is meant on all hosts:")}</p>
          <p class="literal long">{rollout.force}</p>
        </>
      )}
      <Earlier group={group} latest={rollout} />
    </div>
  );
}

/** `situations`: what the page shows above the groups. */
export function Rollout({
  group,
  hosts,
  situations,
}: {
  group: Group;
  hosts: Host[];
  situations: Situation[];
}) {
  const { name, progress, stopped, halt } = group;
  const own = situations.filter((each) => each.group === name);
  const nowS = useNowS();
  const canaries = hosts.filter((host) => host.isCanary && host.group === name);
  const told = <T extends Pick<Incident, "atS">>(each: T) => ({ ...each, time: duration(nowS - each.atS) });
  const actions = (
    <>
      <GroupState of={group.state} />
      {mayRequest(group, "halt") && !halt && <button onClick={() => askToHalt(group)}>{t("Halt")}</button>}
      {mayRequest(group, "halt") &&
        group.canResume &&
        !own.some(({ remedy }) => remedy?.kind === "resume") && (
          <button onClick={() => askToResume(group)}>{t("Resume")}</button>
        )}
    </>
  );
  return (
    <Section title={t("Rollout of group {name}", { name })} actions={actions}>
      {progress && (
        <div class="bar">
          <progress
            class="grow"
            aria-label={t("Hosts that are up to date")}
            value={progress[0]}
            max={progress[1] || 1}
          />
          {t("{done} of {total} hosts have finished", {
            done: count(progress[0]),
            total: count(progress[1]),
          })}
        </div>
      )}
      <p class="long">
        <span class="quiet">{t("Policy")}</span> <bdi>{group.policy || t("as in agent.toml")}</bdi>{" "}
        <bdi class="quiet">{group.policyBy}</bdi>
      </p>
      {stopped.length > 0 && (
        <p class="note warn">
          {t("These hosts have no running agent, and may have an older version: {hosts}", {
            hosts: named(stopped),
          })}
        </p>
      )}
      {group.remarks.map((remark) => (
        <p class="note warn">{said(remark)}</p>
      ))}
      {group.rollouts.map((rollout) => (
        <Latest
          key={rollout.resource}
          group={group}
          rollout={rollout}
          situation={own.find((each) => each.rollout?.resource === rollout.resource)}
        />
      ))}
      {canaries.length > 0 && (
        <div class="bar">
          <span class="quiet">{t("Canaries")}</span>
          {canaries.map((host) => (
            <Badge tone={host.isBehind ? "warn" : "good"}>
              <bdi>{host.name}</bdi>: {[...new Set(host.resources.map(resourceState))].join(", ")}
            </Badge>
          ))}
        </div>
      )}
      {halt && !own.some(({ kind }) => kind === "halt") && (
        <p class="note bad">{t("Halted by {host} {time} ago.", told(halt))}</p>
      )}
      {group.slots.map((slot) => (
        <p>{t("{host} has been applying revision {revision} of {resource} for {time}.", told(slot))}</p>
      ))}
      {group.failures.map((failure) => (
        <p>
          {t("{host} rolled back revision {revision} of {resource} {time} ago.", told(failure))}{" "}
          {failure.error}
        </p>
      ))}
    </Section>
  );
}
