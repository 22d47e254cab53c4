/** The findings of `etcd-pyctl doctor`, as this page can see them. */

import { useEffect, useState } from "preact/hooks";
import { examine, hashesOf } from "../../api/examination";
import { user } from "../../api/identity";
import type { Finding } from "../../model/fleet";
import { type Phrase, said } from "../../model/phrases";
import { t } from "../../strings";
import { useAnswer } from "../../ui/answers";
import { useLoad } from "../../ui/hooks";
import { Badge, Problem, Section, Wait } from "../../ui/parts";
import { link } from "../../ui/place";
import { FindingList } from "../fleet/FleetFindings";

const INTERVAL_S = 5;

/** `remarks` are no faults, but not all is well. `risks` would let a wrong value do harm. `reading`: URLs. */
type Verdict = Record<"remarks" | "risks" | "unchecked", Phrase[]> &
  Record<"running" | "total" | "survives" | "compared", number> & {
    findings: Finding[];
    isWell: boolean;
    reading: string[];
  };

const Findings = ({ findings, remarks, risks, unchecked, isWell, running, total, survives }: Verdict) => (
  <>
    <p>
      {isWell && <Badge tone={unchecked.length ? "plain" : "good"}>{t("No findings")}</Badge>}{" "}
      {t("Voters that answer: {running} of {total}; failures that the cluster survives: {survives}.", {
        running,
        total,
        survives,
      })}
    </p>
    <FindingList findings={findings} />
    {remarks.map((remark) => (
      <p class="note warn">
        {said(remark)} <a href={link("fleet")}>{t("Fleet")}</a>
      </p>
    ))}
    {risks.map((risk) => (
      <p class="note">{said(risk)}</p>
    ))}
    {unchecked.length > 0 && (
      <p class="note">{t("Not checked: {what}.", { what: unchecked.map(said).join("; ") })}</p>
    )}
  </>
);

export function Health() {
  const [compared, setCompared] = useState<string[]>();
  const hashes = useLoad(async () => (compared ? hashesOf(compared) : null), [compared]);
  const fields = () => examine(hashes.value);
  const verdict = useAnswer<Verdict>("health", fields, [], { intervalS: INTERVAL_S });
  useEffect(() => void (hashes.value && verdict.reload()), [hashes.value]);
  const compare = (
    <button onClick={() => setCompared([...(verdict.value?.reading ?? [])])}>
      {t("Compare the members' keys")}
    </button>
  );
  // An earlier verdict must not pass for the present one.
  return (
    <Section title={t("Health")} actions={user().isRoot && compare}>
      <Wait of={verdict.error ? { ...verdict, value: undefined } : verdict}>
        {(found) => (
          <>
            <Findings {...found} />
            <Problem error={hashes.error} />
            {compared && !hashes.error && (!hashes.value || !found.compared) && (
              <progress aria-label={t("Working…")} />
            )}
            {hashes.value && found.compared > 0 && (
              <p class="quiet">
                {t("Members whose keys were compared: {count}.", { count: found.compared })}
              </p>
            )}
          </>
        )}
      </Wait>
    </Section>
  );
}
