/** What a value or a proposal would change on each host. The agents answer through the store (etcd_agent/fleet/plans.py). */

import { useEffect, useMemo } from "preact/hooks";
import { call } from "../../api/gateway";
import type { KeyValue } from "../../api/generated";
import { readable, readAll } from "../../api/keys";
import { type Bytes, fromText, join, toText } from "../../model/bytes";
import {
  documentOf,
  follows,
  hostsOf,
  listOf,
  nameOf,
  objectOf,
  planFolders,
  textOf,
} from "../../model/fleet";
import { below } from "../../model/spans";
import { count, hexId } from "../../model/units";
import { t } from "../../strings";
import { Dialog } from "../../ui/dialogs";
import { useFollow, useLoad } from "../../ui/hooks";
import { Problem, Wait } from "../../ui/parts";
import { named, prefixOf, useHosts } from "./hosts";

const REQUEST_TTL_S = 60n;
const SHOWN_ANSWERS = 50;

export const mayPlan = () => readable(below(prefixOf("plan/answer"))).length > 0;

/** Returns the ID of the request, which is that of its lease. */
async function send(request: object, keys: Bytes[]): Promise<bigint> {
  const { ID } = await call("LeaseGrant", { TTL: REQUEST_TTL_S });
  const document = fromText(JSON.stringify(request));
  const { kvs } = await readAll(readable(below(prefixOf("status"))));
  const names = keys.map((key) => toText(key) ?? "");
  const puts = await Promise.allSettled(
    planFolders(hostsOf(prefixOf("status"), kvs), names).map((folder) =>
      call("Put", { key: join(prefixOf(`plan/${folder}`), fromText(hexId(ID))), value: document, lease: ID }),
    ),
  );
  // An older role may ask all agents, but no group. Those hosts stay among the awaited ones.
  if (puts.every((put) => put.status === "rejected")) throw puts[0]?.reason;
  return ID;
}

/** Gets the hosts that have refused the change so far. */
type OnRefusals = (hosts: string[]) => void;

export function PlanDialog(props: { name: Bytes; value: Bytes; onRefusals: OnRefusals; onClose(): void }) {
  const { name, value, onRefusals, onClose } = props;
  return (
    <Dialog title={t("What this value would change")} isWide onClose={onClose}>
      <Plans request={{ key: btoa(name), value: btoa(value) }} keys={[name]} onRefusals={onRefusals} />
    </Dialog>
  );
}

/** Sends the request once, and shows the answers. `keys`: those that it would change. */
export function Plans({
  request,
  keys,
  onRefusals,
}: {
  request: object;
  keys: Bytes[];
  onRefusals?: OnRefusals;
}) {
  const asked = useLoad(() => send(request, keys), []);
  const hosts = useHosts();
  const found = useFollow(below(prefixOf("plan/answer")));
  // The answers stay on the page after their leases have ended.
  const answers = useMemo(() => new Map<string, KeyValue["value"]>(), []);
  for (const { key, value } of found.value ?? []) {
    const [host = "", id] = key.slice(prefixOf("plan/answer").length).split("/");
    if (asked.value && id === hexId(asked.value)) answers.set(nameOf(host), value);
  }
  // If it cannot be withdrawn, its lease ends it.
  useEffect(
    () => () => void (asked.value && call("LeaseRevoke", { ID: asked.value }).catch(console.info)),
    [asked.value],
  );

  const silent = (hosts.value ?? []).filter(
    (host) => !answers.has(host.name) && keys.some((key) => follows(host, toText(key) ?? "")),
  );
  const [waiting, unable] = [true, false].map((is) =>
    silent.filter((host) => host.answersPlans === is).map(({ name }) => name),
  ) as [string[], string[]];
  const equal = [...Map.groupBy([...answers.keys()].sort(), (host) => answers.get(host) as Bytes)];
  // Refusals first: there may be too many different answers to show all.
  const isRefusal = (answer: Bytes) => Number(resourcesOf(answer).some(({ error }) => error));
  equal.sort(([one], [other]) => isRefusal(other) - isRefusal(one));
  const refusing = equal.filter(([answer]) => isRefusal(answer)).flatMap(([, names]) => names);
  onRefusals?.(refusing);

  return (
    <Wait of={asked}>
      {() => (
        <>
          <Problem error={hosts.error ?? found.error} />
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
          {hosts.value && !silent.length && !answers.size && (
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
