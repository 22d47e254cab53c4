/** The latest lines of the audit logs of all members. Each member records the requests of its own clients. */

import { useState } from "preact/hooks";
import { Code, hasCode, post } from "../api/gateway";
import { type Located, readMembers } from "../api/members";
import { escaped, fromText } from "../model/bytes";
import { type Document, documentOf, listOf, textOf } from "../model/documents";
import { moment } from "../model/units";
import { t } from "../strings";
import { useCell, useLoad } from "../ui/hooks";
import { Section, Setting, Table, Wait } from "../ui/parts";
import { place } from "../ui/place";
import { AgentsChoice } from "./fleet/AgentsChoice";
import { agentsPrefixes } from "./fleet/hosts";

type Row = { cells: string[]; isOfAgent: boolean };

/** Lines that were cut, or are no records of requests, are left out. */
function rowsOf(text: string, member: string): Row[] {
  const records = text
    .split("\n")
    .map((line) => documentOf(fromText(line)))
    .filter(({ time }) => time);
  const prefixes = agentsPrefixes();
  const isOwnKey = (key: unknown) =>
    prefixes.some((each) => fromText(textOf(listOf(key)[0] ?? key)).startsWith(each));
  const hasOwnKeys = ({ keys }: Document) => listOf(keys).length > 0 && listOf(keys).every(isOwnKey);
  // Leases and logins have no key: they are an agent's if the same user on the same host writes such keys.
  const callerOf = ({ user, address }: Document) => `${user} ${textOf(address).replace(/:\d+$/, "")}`;
  const agents = new Set(records.filter(hasOwnKeys).map(callerOf));
  const isRoutine = (record: Document) =>
    /^Lease\/|\/Authenticate$/.test(textOf(record.rpc)) && agents.has(callerOf(record));
  return records.map((record) => ({
    cells: cellsOf(record, member),
    isOfAgent: !record.error && (hasOwnKeys(record) || isRoutine(record)),
  }));
}

function cellsOf(record: Document, member: string): string[] {
  const keys = listOf(record.keys).map((key) => (Array.isArray(key) ? `[${key.join(", ")})` : textOf(key)));
  const subject = [record.name, record.role, record.id, record.urls, ...keys].filter(Boolean).map(textOf);
  if (record.succeeded === false) subject.push(t("a comparison did not hold"));
  const cells = [record.time, member, record.user || record.certificate, record.address, record.rpc];
  return [...cells, subject.join(", "), record.error ?? record.revision].map((cell) =>
    escaped(fromText(textOf(cell).slice(0, 500))),
  );
}

async function readLog({ name, origin }: Located): Promise<{ rows: Row[]; problem?: string }> {
  try {
    if (!origin) throw new Error(t("This page cannot reach it."));
    const text = await (await post("/console/audit", {}, { member: origin })).text();
    return { rows: rowsOf(text, name) };
  } catch (error) {
    const reason = hasCode(error, Code.NOT_FOUND)
      ? t("The audit log is off; --audit-log turns it on.")
      : (error as Error).message;
    return { rows: [], problem: `${name}: ${reason}` };
  }
}

async function readLogs() {
  const logs = await Promise.all((await readMembers()).map(readLog));
  const rows = logs
    .flatMap(({ rows }) => rows)
    .sort(({ cells: [one = ""] }, { cells: [other = ""] }) => one.localeCompare(other));
  return { rows: [...rows.entries()].reverse(), problems: logs.flatMap(({ problem }) => problem ?? []) };
}

export function Audit() {
  const [filter, setFilter] = useState("");
  const logs = useLoad(readLogs, []);
  const showsAgents = useCell(place).query.has("agents");
  const heads = [
    t("Time"),
    t("Member"),
    t("User"),
    t("Address"),
    t("Request"),
    t("Subject"),
    t("Revision or error"),
  ];
  return (
    <Section title={t("Latest requests")} actions={<button onClick={logs.reload}>{t("Refresh")}</button>}>
      <div class="bar">
        <Setting isSearch label={t("Filter")} value={filter} onSet={setFilter} />
        <AgentsChoice />
      </div>
      <Wait of={logs}>
        {({ rows, problems }) => (
          <>
            {problems.map((problem) => (
              <p class="note warn">{problem}</p>
            ))}
            <Table
              label={t("Audit")}
              heads={heads}
              items={rows.filter(
                ([, { cells, isOfAgent }]) =>
                  (showsAgents || !isOfAgent) && cells.some((cell) => cell.includes(filter)),
              )}
              keyOf={([number]) => String(number)}
            >
              {([
                ,
                {
                  cells: [time = "", ...cells],
                },
              ]) => [
                moment(Date.parse(time)),
                ...cells.map((cell) => cell && <span class="long">{cell}</span>),
              ]}
            </Table>
          </>
        )}
      </Wait>
    </Section>
  );
}
