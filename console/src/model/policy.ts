/** A group's policy for people, as etcd_fleet/views/policies.py shows it. */

import { type Document, listOf, numberOf, objectOf, textOf } from "./fleet";

const seconds = (value: unknown) => `${numberOf(value)}s`;

function waveText({ hosts = 1, is_percent, bake_s, pause }: Document): string {
  const amount = `${numberOf(hosts)}${is_percent === true ? "%" : ""}`;
  return [amount, bake_s != null && seconds(bake_s), pause === true && "pause"].filter(Boolean).join(":");
}

/** The settings that a policy holds, as the options of `etcd-pyctl group set`. */
export function policyOptions(policy: Document): string {
  const shown = (value: unknown, text: (value: unknown) => string) =>
    value == null ? undefined : text(value);
  const options = {
    canary: listOf(policy.canary).map(textOf).join(",") || shown(policy.canaries, textOf),
    waves: shown(policy.waves, (waves) => listOf(waves).map(objectOf).map(waveText).join(",") || "none"),
    bake: shown(policy.bake_s, seconds),
    "reload-bake": shown(policy.reload_bake_s, seconds),
    "max-concurrent":
      shown(policy.concurrent_percent, (share) => `${textOf(share)}%`) ??
      shown(policy.max_concurrent, textOf),
    "max-failures": shown(policy.max_failures, textOf),
    "on-failure": shown(policy.on_failure, textOf),
  };
  return Object.entries(options)
    .flatMap(([name, text]) => (text === undefined ? [] : [`--${name} ${text}`]))
    .join(" ");
}
