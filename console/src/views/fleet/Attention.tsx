/** What needs a person: each situation with its cause, its writes, and the button that ends it. */

import { useState } from "preact/hooks";
import { readKey } from "../../api/keys";
import { mayWrite, mustPropose } from "../../api/proposals";
import { type Bytes, EMPTY, fromText } from "../../model/bytes";
import type { FleetStatus, Group, Remedy, Situation } from "../../model/fleet";
import { said } from "../../model/phrases";
import { count, duration } from "../../model/units";
import { modeOf } from "../../model/values";
import { t } from "../../strings";
import { show } from "../../ui/dialogs";
import { useNowS } from "../../ui/hooks";
import { Badge, Section } from "../../ui/parts";
import { keyLink, link } from "../../ui/place";
import { beginDraft, drafts } from "../keys/drafts";
import { RevertDialog } from "../overview/LatestChanges";
import { named } from "./hosts";
import { askToPromote, askToResume, askToUndo, mayRequest, RestoreDialog } from "./Review";
import { ChangeList, RolloutDiff } from "./RolloutChanges";
import { RolloutState } from "./State";

const SHOWN_SITUATIONS = 10;

export function Attention({ situations, groups }: FleetStatus) {
  const [most, setMost] = useState(SHOWN_SITUATIONS);
  if (!situations.length) return null;
  return (
    <Section title={t("Needs attention")}>
      {situations.slice(0, most).map((situation) => (
        <Card situation={situation} group={groups.find(({ name }) => name === situation.group)} />
      ))}
      {situations.length > most && (
        <button onClick={() => setMost(3 * most)}>
          {t("Show more ({count} left)", { count: count(situations.length - most) })}
        </button>
      )}
    </Section>
  );
}

function Card({ situation, group }: { situation: Situation; group?: Group }) {
  const { kind, rollout, running, resource, parts, hosts, cause, changes, behind, remedy, next } = situation;
  const nowS = useNowS();
  const isPaused = rollout?.state === "paused";
  const title = [group?.name, rollout ? `${resource} #${rollout.number}` : resource, named(parts.map(said))]
    .filter(Boolean)
    .join(" · ");
  const action = remedy && actionOf(remedy, situation, group);
  const halt = kind === "halt" && group?.halt;
  return (
    <article class={isPaused ? "situation planned" : "situation"} aria-label={title}>
      <div class="bar">
        <h3 class="long">
          <bdi>{group ? <a href={link("fleet", { group: group.name })}>{title}</a> : title}</bdi>
        </h3>
        {rollout ? (
          <RolloutState of={rollout} />
        ) : (
          <Badge tone="bad">{halt ? t("halted") : kind === "held" ? t("held") : t("failing")}</Badge>
        )}
        <span class="grow" />
        {action?.isAllowed && (
          <button class="primary" onClick={action.run}>
            {action.label}
          </button>
        )}
      </div>
      {halt && (
        <p>{t("Halted by {host} {time} ago.", { host: halt.host, time: duration(nowS - halt.atS) })}</p>
      )}
      {cause && (
        <p class="long">
          <bdi>{cause}</bdi>
        </p>
      )}
      {situation.oldValueFails && (
        <p class="note bad">{t("The old value fails too. Write a value that works.")}</p>
      )}
      {hosts.length > 0 && (
        <p class="long">
          <span class="quiet">{t("Seen on")}</span> <bdi>{named(hosts)}</bdi>
        </p>
      )}
      <ChangeList rollout={{ changes, templates: rollout?.templates }} />
      {behind.length > 0 && (
        <>
          <h4>{t("These changes wait behind it")}</h4>
          <ChangeList rollout={{ changes: behind }} />
        </>
      )}
      {running && (
        <p class="quiet long">
          {running.length
            ? t("{hosts} may still run it. Elsewhere the last good value stays in use.", {
                hosts: named(running),
              })
            : t("The last good value stays in use.")}
        </p>
      )}
      {group && isPaused && <RolloutDiff group={group.name} rollout={rollout} />}
      {next && !situation.oldValueFails && <p class="literal long quiet">{next}</p>}
    </article>
  );
}

function actionOf(
  remedy: Remedy,
  { changes, resource }: Situation,
  group?: Group,
): { label: string; isAllowed: boolean; run(): void } | undefined {
  const keys = changes.flatMap((change) => change.keys).map(fromText);
  const mayChange = mayWrite(keys) || mustPropose(keys);
  switch (remedy.kind) {
    case "edit":
      return { label: t("Edit the key"), isAllowed: mayChange, run: () => void edit(fromText(remedy.key)) };
    case "revert":
      return {
        label: t("Revert"),
        isAllowed: mayChange,
        run: () => show((onClose) => <RevertDialog revisions={remedy.revisions} onClose={onClose} />),
      };
  }
  if (!group) return undefined;
  if (remedy.kind === "resume")
    return { label: t("Resume"), isAllowed: mayRequest(group, "halt"), run: () => askToResume(group) };
  const { kind, number, only } = remedy;
  const target = { group: group.name, resource, number };
  if (kind === "restore") {
    const run = () => show((onClose) => <RestoreDialog {...target} only={only} onClose={onClose} />);
    return { label: t("Restore the keys"), isAllowed: mayWrite(keys), run };
  }
  const isAllowed = mayRequest(group, `${kind}/${resource}`);
  return kind === "undo"
    ? { label: t("Undo"), isAllowed, run: () => askToUndo(target) }
    : { label: t("Promote"), isAllowed, run: () => askToPromote(target) };
}

async function edit(key: Bytes) {
  await readKey(key).then(
    (stored) => drafts.value.has(key) || beginDraft(key, stored, modeOf(key, stored?.value ?? EMPTY)),
    console.info, // The key's page shows why it cannot be read.
  );
  location.hash = keyLink(key);
}
