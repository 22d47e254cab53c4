/** Leases with their remaining time and keys. The store is asked for each lease, so one page is read at a time. */

import { useState } from "preact/hooks";
import { call, stream } from "../api/gateway";
import type { LeaseTimeToLiveResponse } from "../api/generated";
import { count, duration, hexId } from "../model/units";
import { t } from "../strings";
import { act, ask, notify } from "../ui/dialogs";
import { useLoad, useNowS } from "../ui/hooks";
import { Field, Literal, Section, Setting, Table, Wait } from "../ui/parts";
import { keyLink } from "../ui/place";

const PAGE_LEASES = 50;
const SHOWN_KEYS = 5;
const REFRESH_S = 10;

async function readLeases(filter: string, page: number) {
  const ids = (await call("LeaseLeases", {})).leases
    .map(({ ID }) => ID)
    .filter((id) => hexId(id).includes(filter));
  const wanted = ids
    .sort((one, other) => (one < other ? -1 : 1))
    .slice(page * PAGE_LEASES, (page + 1) * PAGE_LEASES);
  const leases = await Promise.all(wanted.map((ID) => call("LeaseTimeToLive", { ID, keys: true })));
  return { total: ids.length, leases: leases.filter(({ TTL }) => TTL >= 0n), readS: Date.now() / 1000 };
}

export function Leases() {
  const [filter, setFilter] = useState("");
  const [page, setPage] = useState(0);
  const nowS = useNowS();
  const found = useLoad(() => readLeases(filter, page), [filter, page], REFRESH_S);

  const grant = () =>
    ask({
      title: t("New lease"),
      action: t("Create"),
      children: (
        <Field label={t("TTL in seconds")}>
          <input name="ttl" type="number" min={1} required defaultValue="60" />
        </Field>
      ),
      run: (field) => call("LeaseGrant", { TTL: BigInt(field("ttl")) }).then(found.reload),
    });

  const renew = async (ID: bigint) => {
    for await (const { TTL } of stream("LeaseKeepAlive", { ID }))
      notify(TTL > 0n ? t("Renewed.") : t("The lease has expired."));
    found.reload();
  };

  const revoke = ({ ID, keys }: LeaseTimeToLiveResponse) =>
    ask({
      title: t("Revoke lease {id}?", { id: hexId(ID) }),
      action: t("Revoke"),
      isDangerous: true,
      children: <p>{t("Keys to delete: {count}", { count: count(keys.length) })}</p>,
      run: () => call("LeaseRevoke", { ID }).then(found.reload),
    });

  return (
    <Section title={t("Leases")} actions={<button onClick={grant}>{t("New lease")}</button>}>
      <Setting
        isSearch
        label="ID"
        value={filter}
        onSet={(text) => (setFilter(text.trim().toLowerCase()), setPage(0))}
      />
      <Wait of={found}>
        {({ total, leases, readS }) => (
          <>
            <Table
              label={t("All leases")}
              heads={["ID", t("Time left"), "TTL", t("Keys"), t("Action")]}
              items={leases}
              keyOf={({ ID }) => hexId(ID)}
            >
              {(lease) => [
                <span class="literal">{hexId(lease.ID)}</span>,
                duration(Number(lease.TTL) - Math.max(0, nowS - readS)),
                duration(Number(lease.grantedTTL)),
                <div class="stack">
                  {lease.keys.slice(0, SHOWN_KEYS).map((key) => (
                    <a href={keyLink(key)}>
                      <Literal of={key} />
                    </a>
                  ))}
                  {lease.keys.length > SHOWN_KEYS &&
                    t("and {count} more", { count: count(lease.keys.length - SHOWN_KEYS) })}
                </div>,
                <div class="bar">
                  <button onClick={() => act(() => renew(lease.ID))}>{t("Renew")}</button>
                  <button onClick={() => revoke(lease)}>{t("Revoke")}</button>
                </div>,
              ]}
            </Table>
            <div class="bar">
              <span class="quiet grow">{t("Leases: {count}", { count: count(total) })}</span>
              {page > 0 && <button onClick={() => setPage(page - 1)}>{t("Previous")}</button>}
              {total > (page + 1) * PAGE_LEASES && (
                <button onClick={() => setPage(page + 1)}>{t("Next")}</button>
              )}
            </div>
          </>
        )}
      </Wait>
    </Section>
  );
}
