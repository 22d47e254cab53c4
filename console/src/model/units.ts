/** Numbers for people, with their units. */

import { t } from "../strings";

export const count = (number: number | bigint) => number.toLocaleString("en");

/** IDs of members and leases, as etcdctl writes them. */
export const hexId = (id: bigint) => BigInt.asUintN(64, id).toString(16);

export function size(sizeBytes: number | bigint): string {
  let value = Number(sizeBytes);
  for (const unit of ["B", "KiB", "MiB"]) {
    if (value < 1024) return `${unit === "B" ? value : value.toFixed(1)} ${unit}`;
    value /= 1024;
  }
  return `${value.toFixed(1)} GiB`;
}

const UNITS = [
  [86400, "{n} d", 3600, "{n} h"],
  [3600, "{n} h", 60, "{n} min"],
  [60, "{n} min", 1, "{n} s"],
] as const;

/** "42 s", "3 min 12 s", "12 d 4 h". */
export function duration(seconds: number): string {
  const whole = Math.max(0, Math.round(seconds));
  for (const [unitS, unit, partS, part] of UNITS) {
    const rest = Math.floor((whole % unitS) / partS);
    if (whole >= unitS)
      return t(unit, { n: Math.floor(whole / unitS) }) + (rest ? ` ${t(part, { n: rest })}` : "");
  }
  return t("{n} s", { n: whole });
}

/** "2026-12-22 10:00:00" in the browser's time zone. */
export const moment = (timeMs: number) => new Date(timeMs).toLocaleString("sv");
