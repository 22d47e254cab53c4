/** What a value or a proposal would change on each host. The agents answer through the store (etcd_agent/fleet/plans.py). */

import { useEffect, useMemo } from "preact/hooks";
import { call } from "../../api/gateway";
import type { KeyValue } from "../../api/generated";
import { readable } from "../../api/keys";
import { inquire, sent } from "../../api/questions";
import { type Bytes, fromText, join } from "../../model/bytes";
import type { KeyChange } from "../../model/changeSet";
import { documentOf, listOf, nameOf, objectOf, textOf } from "../../model/documents";
import { below } from "../../model/spans";
import { count, hexId } from "../../model/units";
import { t } from "../../strings";
import { Dialog } from "../../ui/dialogs";
import { useFollow, useLoad } from "../../ui/hooks";
import { Problem, Wait } from "../../ui/parts";
import { named, prefixOf } from "./hosts";

const REQUEST_TTL_S = 60n;
const SHOWN_ANSWERS = 50;

export const mayPlan = () => readable(below(prefixOf("plan/answer"))).length > 0;

/** `asked`: the hosts that will answer. `unable`: those that follow the keys, and will not. */
type Audience = { request: object; folders: string[]; asked: string[]; unable: string[] };

/** A request puts the values into the store, so the guard of writes sees them first. Its ID is that of its lease. */
async function send(changes: KeyChange[], proposal?: object) {
  const audience = await inquire<Audience>("plan", { changes: sent(changes), isRestore: !!proposal });
  const { ID } = await call("LeaseGrant", { TTL: REQUEST_TTL_S });
  const value = fromText(JSON.stringify(proposal ?? audience.request));
  const puts = await Promise.allSettled(
    audience.folders.map((folder) =>
      call("Put", { key: join(fromText(folder), fromText(hexId(ID))), value, lease: ID }),
    ),
  );
  // An older role may ask all agents, but no group. Those hosts stay among the awaited ones.
  if (puts[0] && puts.every((put) => put.status === "rejected")) throw puts[0].reason;
  return { ...audience, ID };
}

/** Gets the hosts that have refused the change so far. */
type OnRefusals = (hosts: string[]) => void;

export function PlanDialog(props: { name: Bytes; value: Bytes; onRefusals: OnRefusals; onClose(): void }) {
  const { name, value, onRefusals, onClose } = props;
  return (
    <Dialog title={t("What this value would change")} isWide onClose={onClose}>
      <Plans changes={[{ key: name, value, seen: 0n }]} onRefusals={onRefusals} />
    </Dialog>
  );
}

/** Sends the request once, and shows the answers. `proposal`: the request that names the changes' proposal. */
export function Plans({
  changes,
  proposal,
  onRefusals,
}: {
  changes: KeyChange[];
  proposal?: object;
  onRefusals?: OnRefusals;
}) {
  const asked = useLoad(() => send(changes, proposal), []);
  const found = useFollow(below(prefixOf("plan/answer")));
  // The answers stay on the page after their leases have ended.
  const answers = useMemo(() => new Map<string, KeyValue["value"]>(), []);
  for (const { key, value } of found.value ?? []) {
    const [host = "", id] = key.slice(prefixOf("plan/answer").length).split("/");
    if (asked.value && id === hexId(asked.value.ID)) answers.set(nameOf(host), value);
  }
  // If it cannot be withdrawn, its lease ends it.
  useEffect(
    () => () => void (asked.value && call("LeaseRevoke", { ID: asked.value.ID }).catch(console.info)),
    [asked.value],
  );

  const waiting = asked.value?.asked.filter((host) => !answers.has(host)) ?? [];
  const equal = [...Map.groupBy([...answers.keys()].sort(), (host) => answers.get(host) as Bytes)];
  // Refusals first: there may be too many different answers to show all.
  const isRefusal = (answer: Bytes) => Number(resourcesOf(answer).some(({ error }) => error));
  equal.sort(([one], [other]) => isRefusal(other) - isRefusal(one));
  const refusing = equal.filter(([answer]) => isRefusal(answer)).flatMap(([, names]) => names);
  onRefusals?.(refusing);

  return (
    <Wait of={asked}>
      {({ unable }) => (
        <>
          <Problem error={found.error} />
          <p>
            {t("Hosts that have answered: {count}; refusing the value: {refusing}.", {
              count: count(answers.size),
              refusing: count(refusing.length),
            })}
          </p>
          {waiting.length > 0 && <p class="note">{t("Waiting for {hosts}", { hosts: named(waiting) })}</p>}
          {unable.length > 0 && (
            <p class="note warn">
              {t("Not alive, or without [plan] enabled: {hosts}", { hosts: named(unable) })}
            </p>
          )}
          {!waiting.length && !unable.length && !answers.size && (
            <p class="quiet">{t("No host reports that it reads this key.")}</p>
          )}
          {equal.slice(0, SHOWN_ANSWERS).map(([answer, names]) => (
            <Answer key={answer} answer={answer} hosts={names} />
          ))}
          {equal.length > SHOWN_ANSWERS && (
            <p>{t("and {count} more", { count: count(equal.length - SHOWN_ANSWERS) })}</p>
          )}
        </>
      )}
    </Wait>
  );
}

const resourcesOf = (answer: Bytes) => listOf(documentOf(answer).resources).map(objectOf);
const toneOf = (line: string) =>
  /^(---|\+\+\+) \/|^[@#]/.test(line) ? "quiet" : ({ "+": "good", "-": "bad" }[line[0] ?? ""] ?? "");

const Answer = ({ answer, hosts }: { answer: Bytes; hosts: string[] }) => (
  <div class="stack">
    <h3>{named(hosts)}</h3>
    {resourcesOf(answer).map(({ name, diff, error }) => (
      <>
        <Problem error={error ? `${textOf(name)}: ${textOf(error)}` : ""} />
        {!diff && !error && <p class="quiet">{t("{name}: no file changes.", { name: textOf(name) })}</p>}
        {!!diff && (
          <pre>
            {textOf(diff)
              .split("\n")
              .map((line) => (
                <div class={toneOf(line)}>{line}</div>
              ))}
          </pre>
        )}
      </>
    ))}
  </div>
);
