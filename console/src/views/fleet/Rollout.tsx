/** One group of hosts. Halt and resume write the same keys as `etcd-py-agent rollout` (etcd_agent/fleet/gate.py). */

import { call } from "../../api/gateway";
import { user } from "../../api/identity";
import { type Bytes, fromText } from "../../model/bytes";
import { type Group, type Incident, isWell } from "../../model/fleet";
import { below, rangeOf } from "../../model/spans";
import { count, duration } from "../../model/units";
import { t } from "../../strings";
import { ask } from "../../ui/dialogs";
import { useNowS } from "../../ui/hooks";
import { Badge, Field, Section } from "../../ui/parts";

const SHOWN_INCIDENTS = 10;

export function Rollout({ group }: { group: Group }) {
  const { hosts, slots, failures, halt } = group;
  const nowS = useNowS();
  const done = hosts.filter(isWell).length;
  const canaries = hosts.filter((host) => host.isCanary);
  const told = ({ host, resource, revision, atS }: Incident) => ({
    host,
    resource,
    revision,
    time: duration(nowS - atS),
  });
  const isRunning = slots.length > 0 || done < hosts.length;
  const actions = (
    <>
      <Badge tone={halt ? "bad" : isRunning ? "plain" : "good"}>
        {halt ? t("halted") : isRunning ? t("in progress") : t("up to date")}
      </Badge>
      <button onClick={() => (halt ? askToResume : askToHalt)(group)}>
        {halt ? t("Resume") : t("Halt")}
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
      {canaries.length > 0 && (
        <div class="bar">
          <span class="quiet">{t("Canaries")}</span>
          {canaries.map((host) => (
            <Badge tone={isWell(host) ? "good" : "warn"}>
              <bdi>{host.name}</bdi>: {[...new Set(host.resources.map(({ state }) => state))].join(", ")}
            </Badge>
          ))}
        </div>
      )}
      {halt && (
        <p class="note bad">
          {t("Halted by {host} {time} ago.", told(halt))} {halt.error}
        </p>
      )}
      {slots.slice(0, SHOWN_INCIDENTS).map((slot) => (
        <p>{t("{host} has been applying revision {revision} of {resource} for {time}.", told(slot))}</p>
      ))}
      {failures.slice(0, SHOWN_INCIDENTS).map((failure) => (
        <p>
          {t("{host} rolled back revision {revision} of {resource} {time} ago.", told(failure))}{" "}
          {failure.error}
        </p>
      ))}
    </Section>
  );
}

function askToHalt({ name, top }: Group) {
  ask({
    title: t("Halt group {name}?", { name }),
    action: t("Halt"),
    children: (
      <>
        <p>{t("Hosts finish what they are applying. No other host starts until you resume.")}</p>
        <Field label={t("Reason")}>
          <input name="reason" />
        </Field>
      </>
    ),
    run(field) {
      const halt = {
        by: "operator",
        host: `${user().name || "someone"}@console`,
        error: field("reason"),
        at: Date.now() / 1000,
      };
      return call("Put", { key: `${top}halt` as Bytes, value: fromText(JSON.stringify(halt)) });
    },
  });
}

function askToResume({ name, top }: Group) {
  const forgotten = [{ key: `${top}halt` as Bytes }, rangeOf(below(`${top}failed/` as Bytes))];
  ask({
    title: t("Resume group {name}?", { name }),
    action: t("Resume"),
    children: <p>{t("The waiting hosts apply the present keys. Recorded rollbacks are forgotten.")}</p>,
    run: () => call("Txn", { success: forgotten.map((request_delete_range) => ({ request_delete_range })) }),
  });
}
