/** Findings, each with the command that mends it, for the overview and the fleet. */

import type { Finding } from "../../model/fleet";
import { said } from "../../model/phrases";

export const FindingList = ({ findings }: { findings: Finding[] }) => (
  <>
    {findings.map(({ level, check, text, fix }) => (
      <div class={`finding ${level === "critical" ? "bad" : "warn"}`} data-check={check}>
        <p>{said(text)}</p>
        <p class="literal">{fix}</p>
      </div>
    ))}
  </>
);
