/** One group of hosts. Its buttons write the same keys as `etcd-pyctl rollout`. */

import { useState } from "preact/hooks";
import { call } from "../../api/gateway";
import { user } from "../../api/identity";
import { readAll, readKey } from "../../api/keys";
import type { Bytes } from "../../model/bytes";
import type { Pair } from "../../model/files";
import { documentOf, isChanging, isWell, textOf } from "../../model/fleet";
import { policyOptions } from "../../model/policy";
import {
  canPromote,
  canUndo,
  haltRecord,
  hasStateBefore,
  promoteRequest,
  resumeDeletions,
  UNDO_DEPTH,
  undoRequest,
  undoSinceRequest,
} from "../../model/rolloutActions";
import {
  earlierRollouts,
  type Group,
  type Incident,
  isUndoInForce,
  type Progress,
  type State,
  stateOf,
  withoutErrors,
} from "../../model/rollouts";
import { below } from "../../model/spans";
import { count, duration } from "../../model/units";
import { t } from "../../strings";
import { ask, show } from "../../ui/dialogs";
import { useNowS } from "../../ui/hooks";
import { Badge, Field, Section, type Tone } from "../../ui/parts";
import { link } from "../../ui/place";
import { ChangeList, RestoreDialog, Returning, RolloutDiff } from "./RolloutChanges";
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
  const { resource, number, state, next, isUndone } = rollout;
  const lists = [
    [t("Keys"), rollout.keys],
    [t("Templates"), rollout.templates],
    [t("User"), rollout.author && !rollout.changes.length ? [rollout.author] : []],
    [t("Note"), rollout.note && !rollout.changes.length ? [rollout.note] : []],
    [t("Has reached"), state === "done" ? [] : rollout.exposed],
    [t("Not alive since it reached them"), rollout.dead],
    [t("Waits for"), rollout.waiting],
    [t("Not applied on"), rollout.failed],
  ] as const;
  return (
    <div>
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
        {canPromote(rollout) && <button onClick={() => askToPromote(group, rollout)}>{t("Promote")}</button>}
        {canUndo(rollout) && <button onClick={() => askToUndo(group, rollout)}>{t("Undo")}</button>}
        {isUndoInForce(rollout) && rollout.targets.length > 0 && (
          <button onClick={() => show((onClose) => <RestoreDialog {...{ group, onClose }} />)}>
            {t("Restore the keys")}
          </button>
        )}
      </div>
      {lists.map(
        ([title, names]) =>
          names.length > 0 && (
            <p class="long">
              <span class="quiet">{title}</span> <bdi>{names.join(", ")}</bdi>
            </p>
          ),
      )}
      <ChangeList rollout={rollout} />
      {state === "paused" && <RolloutDiff group={group} rollout={rollout} />}
      {next && <p class="literal long">{next}</p>}
      <Earlier group={group} latest={rollout} />
    </div>
  );
}

function Earlier({ group, latest }: { group: Group; latest: Progress }) {
  const [isOpen, setOpen] = useState(false);
  if (latest.number < 2) return null;
  const rollouts = isOpen ? earlierRollouts(group, latest) : [];
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>{t("Earlier rollouts")}</summary>
      {rollouts.slice(0, UNDO_DEPTH).map((rollout, at) => (
        <div class="bar" key={rollout.number}>
          <strong>#{rollout.number}</strong>
          <div class="grow">
            <ChangeList rollout={rollout} />
          </div>
          {canUndo(rollout) && (
            <button onClick={() => askToUndo(group, latest, rollouts.slice(0, at + 1))}>{t("Undo")}</button>
          )}
        </div>
      ))}
    </details>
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
  const actions = (
    <>
      {state ? (
        <StateBadge state={state} />
      ) : done < hosts.length ? (
        <Badge tone="warn">{t("not up to date")}</Badge>
      ) : (
        <Badge tone="good">{t("up to date")}</Badge>
      )}
      <button onClick={() => (isStopped ? askToResume : askToHalt)(group)}>
        {isStopped ? t("Resume") : t("Halt")}
      </button>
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

const author = () => `${user().name || "someone"}@console`;

/** The coordinator ignores a request for a rollout that has been replaced. This tells the operator so. */
async function send({ top }: Group, { part, number }: Progress, request: Pair) {
  const latest = await readKey(`${top}state/${part}` as Bytes);
  if (!latest || documentOf(latest.value).number !== number)
    throw new Error(t("A newer change has replaced this rollout. Review it first."));
  await call("Put", request);
}

function askToPromote(group: Group, rollout: Progress) {
  ask({
    title: t("Promote the rollout of {name}?", { name: rollout.resource }),
    action: t("Promote"),
    children: (
      <>
        <p>{t("It goes on with its next stage.")}</p>
        <ChangeList rollout={rollout} />
      </>
    ),
    run: () => send(group, rollout, promoteRequest(group, rollout, author())),
  });
}

/** `earlier`: the completed rollouts that go back with the latest one, newest first. */
function askToUndo(group: Group, latest: Progress, earlier: Progress[] = []) {
  const first = earlier.at(-1) ?? latest;
  async function run() {
    // The coordinator would drop the request without a word.
    if (first.isCompleted) {
      const { kvs } = await readAll([below(`${group.top}good/${first.part}/` as Bytes)]);
      const lastGood = kvs.map(({ value }) => documentOf(value));
      if (!hasStateBefore(lastGood, first.number))
        throw new Error(t("The group has no record of the state before this rollout."));
    }
    const request =
      first === latest
        ? undoRequest(group, latest, author())
        : undoSinceRequest(group, latest, first.number, author());
    await send(group, latest, request);
  }
  ask({
    title: t("Undo the rollout of {name}?", { name: latest.resource }),
    action: t("Undo"),
    children: (
      <>
        <p>
          {t("All hosts return at once to the state before #{number}. The keys stay as they are.", {
            number: first.number,
          })}
        </p>
        <p>{t("Other resources with a part of these changes go back too.")}</p>
        {[latest, ...earlier].toReversed().map((rollout) => (
          <ChangeList key={rollout.number} rollout={rollout} />
        ))}
      </>
    ),
    run,
  });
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
    run: (field) => call("Put", haltRecord(group, author(), field("reason"), Date.now() / 1000)),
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
