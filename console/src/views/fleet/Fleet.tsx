/** The view of the fleet: rollouts, what each host has applied, and the registered services. */

import { useState } from "preact/hooks";
import { readable } from "../../api/keys";
import { type Bytes, escaped, unescaped } from "../../model/bytes";
import { documentOf, textOf } from "../../model/documents";
import type { Host, Offer, Resource } from "../../model/fleet";
import { said } from "../../model/phrases";
import { below, single } from "../../model/spans";
import { count, duration } from "../../model/units";
import { t } from "../../strings";
import { useCell, useFollow, useNowS } from "../../ui/hooks";
import { Badge, Problem, Section, Setting, Table, Wait } from "../../ui/parts";
import { agentsPrefix, link, place, servicesPrefix } from "../../ui/place";
import { Attention } from "./Attention";
import { FindingList } from "./FleetFindings";
import { prefixOf, useFleet } from "./hosts";
import { Rollout } from "./Rollout";
import { State } from "./State";

/** Why nothing is listed, if the user may read none of these keys. */
const refusalOf = (prefix: Bytes) =>
  readable(below(prefix)).length
    ? undefined
    : t("You lack the permission to read {prefix}", { prefix: escaped(prefix) });

export function Fleet() {
  const chosen = useCell(place).query.get("group") ?? undefined;
  const fleet = useFleet(chosen);
  const refusal = refusalOf(prefixOf("rollout"));
  const { situations = [], groups = [], hosts = [], findings = [] } = fleet.value ?? {};
  const troubled = situations.flatMap(({ group }) => groups.find(({ name }) => name === group) ?? []);
  return (
    <>
      {fleet.value && <Attention {...fleet.value} />}
      {fleet.value && <Problem error={fleet.error} />}
      {refusal && <p class="note warn">{refusal}</p>}
      {chosen && (
        <p>
          <a href={link("fleet")}>{t("Show all groups")}</a>
        </p>
      )}
      <FindingList findings={findings} />
      <div class="tiles">
        {[...new Set([...troubled, ...groups])].map((group) => (
          <Rollout key={group.top} {...{ group, hosts, situations }} />
        ))}
      </div>
      <Wait of={fleet}>{() => <Hosts hosts={hosts} />}</Wait>
      <Services hosts={hosts} />
    </>
  );
}

function notesOf({ error, reloadPending, drift, warnings, held }: Resource): string {
  const changed = drift.length > 0 && t("changed on the host: {files}", { files: drift.join(", ") });
  const holds = held && (held.length ? `${said(held)}: ${t("held")}` : t("held"));
  return [error, reloadPending && t("reload pending"), changed, holds, ...warnings]
    .filter(Boolean)
    .join("; ");
}

function Hosts({ hosts }: { hosts: Host[] }) {
  const [filter, setFilter] = useState("");
  const nowS = useNowS();
  const troubled = hosts.filter((host) => host.isBehind);
  const rows = [...troubled, ...hosts.filter((host) => !host.isBehind)]
    .flatMap((host) =>
      (host.resources.length ? host.resources : [undefined]).map((resource) => ({ host, resource })),
    )
    .filter(({ host, resource }) =>
      [host.name, host.group, resource?.name, resource?.state].some((text) => text?.includes(filter)),
    );
  const numbers = {
    total: count(hosts.length),
    alive: count(hosts.filter((host) => host.isAlive).length),
    troubled: count(troubled.length),
  };
  return (
    <Section
      title={t("Hosts")}
      actions={
        <span class="quiet">{t("{total} in all, {alive} alive, {troubled} not up to date", numbers)}</span>
      }
    >
      <div class="bar">
        <Setting isSearch label={t("Filter")} value={filter} onSet={setFilter} />
        <Setting
          label={t("Prefix of the agents")}
          value={agentsPrefix.value}
          onSet={(text) => (agentsPrefix.value = text)}
        />
      </div>
      <Table
        label={t("All hosts")}
        heads={[
          t("Host"),
          t("Group"),
          t("Resource"),
          t("State"),
          t("For"),
          t("Revision"),
          t("Files"),
          t("Note"),
        ]}
        items={rows}
        keyOf={({ host, resource }) => JSON.stringify([host.name, resource?.name])}
        empty={
          hosts.length
            ? undefined
            : (refusalOf(prefixOf("status")) ??
              t("No host has reported. Does an agent run, and may it write its reports?"))
        }
      >
        {({ host, resource }) => [
          <div class="bar">
            <bdi class="long">{host.name}</bdi>
            {host.isCanary && <Badge>{t("canary")}</Badge>}
            {!host.isAlive && <Badge tone="bad">{t("not alive")}</Badge>}
            {host.hasRefusedReload && <Badge tone="bad">{t("reload refused")}</Badge>}
          </div>,
          host.group,
          resource?.name,
          resource && <State of={resource} />,
          !!resource?.sinceS && duration(nowS - resource.sinceS),
          resource?.revision,
          <span class="literal">{resource?.hash}</span>,
          resource && notesOf(resource) && <span class="long">{notesOf(resource)}</span>,
        ]}
      </Table>
    </Section>
  );
}

/** A service is registered by its key; an agent also reports those whose checks fail, which have no key. */
function Services({ hosts }: { hosts: Host[] }) {
  const registered = useFollow(below(unescaped(useCell(servicesPrefix))));
  const rows = new Map<string, { address: string; metadata?: string; host?: string; offer?: Offer }>();
  for (const { key, value } of registered.value ?? []) {
    const { Addr, Metadata } = documentOf(value);
    if (Addr) rows.set(escaped(key), { address: textOf(Addr), metadata: textOf(Metadata) });
  }
  for (const { name, offers } of hosts) {
    for (const offer of offers)
      rows.set(offer.key, { address: offer.address, ...rows.get(offer.key), host: name, offer });
  }
  const checksOf = ({ checks, passing }: Offer) =>
    checks.length > 0 && (
      <Badge tone={passing ? "good" : passing === false ? "bad" : "warn"}>
        {checks.join(", ")}:{" "}
        {passing ? t("passing") : passing === false ? t("failing") : t("not checked yet")}
      </Badge>
    );
  return (
    <Section
      title={t("Services")}
      actions={
        <Setting
          label={t("Prefix of the services")}
          value={servicesPrefix.value}
          onSet={(text) => (servicesPrefix.value = text || "/services/")}
        />
      }
    >
      <Wait of={registered}>
        {() => (
          <Table
            label={t("All services")}
            empty={refusalOf(unescaped(servicesPrefix.value))}
            heads={[t("Key"), t("Address"), t("State"), t("Host"), t("Checks"), t("Metadata")]}
            items={[...rows].sort(([one], [other]) => (one < other ? -1 : 1))}
            keyOf={([key]) => key}
          >
            {([key, { address, metadata, host, offer }]) => [
              <bdi class="literal">{key}</bdi>,
              address,
              !readable(single(unescaped(key))).length ? undefined : metadata === undefined ? (
                <Badge tone="bad">{t("not registered")}</Badge>
              ) : (
                <Badge tone="good">{t("registered")}</Badge>
              ),
              host,
              offer && checksOf(offer),
              <span class="literal">{metadata}</span>,
            ]}
          </Table>
        )}
      </Wait>
    </Section>
  );
}
