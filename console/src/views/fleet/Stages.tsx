/** The stages of an open rollout, and the bake time that its hosts have left. */

import type { Course, Incident, Stage } from "../../model/fleet";
import { duration } from "../../model/units";
import { t } from "../../strings";
import { useNowS } from "../../ui/hooks";
import { Badge } from "../../ui/parts";

const SHOWN_BAKES = 10;

function sizeOf({ kind, size }: Stage): string {
  if (kind === "canaries") return t("canaries: {size}", { size });
  return kind === "wave" ? t("hosts: {size}", { size }) : t("all hosts");
}

const textOf = (stage: Stage) =>
  [
    sizeOf(stage),
    stage.bakeS && t("bake {time}", { time: duration(stage.bakeS) }),
    stage.reloadBakeS < stage.bakeS && t("{time} after a reload", { time: duration(stage.reloadBakeS) }),
    stage.pauses && t("pause"),
  ]
    .filter(Boolean)
    .join(", ");

/** The bake time begins after the reload, of which no record tells. So this is the least that is left. */
function leftOf({ host, atS }: Incident, { bakeS, reloadBakeS }: Stage, nowS: number): string {
  const left = (totalS: number) => totalS - Math.max(0, nowS - atS);
  if (left(bakeS) <= 0) return "";
  const values = { host, time: duration(left(bakeS)), shorter: duration(left(reloadBakeS)) };
  if (reloadBakeS >= bakeS) return t("Bake time left on {host}: at least {time}.", values);
  return left(reloadBakeS) > 0
    ? t("Bake time left on {host}: at least {time} after a restart, {shorter} after a reload.", values)
    : t("Bake time left on {host}: at least {time} after a restart.", values);
}

export function Stages({ rollout }: { rollout: Course }) {
  const nowS = useNowS();
  const { stages } = rollout;
  const present = stages[rollout.stage];
  if (!present) return null;
  const lines = rollout.baking.map((slot) => leftOf(slot, present, nowS));
  return (
    <>
      <ol class="bar stages" aria-label={t("Stages")}>
        {stages.map((stage, at) => (
          <li aria-current={at === rollout.stage ? "step" : undefined}>
            <Badge tone={at < rollout.stage ? "good" : "plain"}>
              {at < rollout.stage && "✓ "}
              {textOf(stage)}
            </Badge>
          </li>
        ))}
      </ol>
      {lines
        .filter(Boolean)
        .slice(0, SHOWN_BAKES)
        .map((line) => (
          <p>{line}</p>
        ))}
    </>
  );
}
