/** The latest lines of the audit logs of all members. Each member records the requests of its own clients. */

import { useState } from "preact/hooks";
import { Code, hasCode, post } from "../api/gateway";
import { type Located, readMembers } from "../api/members";
import { escaped, fromText } from "../model/bytes";
import { documentOf, listOf, textOf } from "../model/fleet";
import { moment } from "../model/units";
import { t } from "../strings";
import { useLoad } from "../ui/hooks";
import { Section, Setting, Table, Wait } from "../ui/parts";

/** The cells of a line; none if it was cut, or is no record of a request. */
function cellsOf(line: string, member: string): string[][] {
  const record = documentOf(fromText(line));
  if (!record.time) return [];
  const keys = listOf(record.keys).map((key) => (Array.isArray(key) ? `[${key.join(", ")})` : textOf(key)));
  const subject = [record.name, record.role, record.id, record.urls, ...keys].filter(Boolean).map(textOf);
  const cells = [record.time, member, record.user || record.certificate, record.address, record.rpc];
  return [
    [...cells, subject.join(", "), record.error ?? record.revision].map((cell) =>
      escaped(fromText(textOf(cell).slice(0, 500))),
    ),
  ];
}

async function readLog({ name, origin }: Located): Promise<{ rows: string[][]; problem?: string }> {
  try {
    if (!origin) throw new Error(t("This page cannot reach it."));
    const text = await (await post("/console/audit", {}, { member: origin })).text();
    return { rows: text.split("\n").flatMap((line) => cellsOf(line, name)) };
  } catch (error) {
    const reason = hasCode(error, Code.NOT_FOUND)
      ? t("The audit log is off; --audit-log turns it on.")
      : (error as Error).message;
    return { rows: [], problem: `${name}: ${reason}` };
  }
}

async function readLogs() {
  const logs = await Promise.all((await readMembers()).map(readLog));
  const rows = logs.flatMap(({ rows }) => rows).sort(([one = ""], [other = ""]) => one.localeCompare(other));
  return { rows: [...rows.entries()].reverse(), problems: logs.flatMap(({ problem }) => problem ?? []) };
}

export function Audit() {
  const [filter, setFilter] = useState("");
  const logs = useLoad(readLogs, []);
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
      <Setting isSearch label={t("Filter")} value={filter} onSet={setFilter} />
      <Wait of={logs}>
        {({ rows, problems }) => (
          <>
            {problems.map((problem) => (
              <p class="note warn">{problem}</p>
            ))}
            <Table
              label={t("Audit")}
              heads={heads}
              items={rows.filter(([, cells]) => cells.some((cell) => cell.includes(filter)))}
              keyOf={([number]) => String(number)}
            >
              {([, [time = "", ...cells]]) => [
                moment(Date.parse(time)),
                ...cells.map((cell) => <span class="long">{cell}</span>),
              ]}
            </Table>
          </>
        )}
      </Wait>
    </Section>
  );
}
