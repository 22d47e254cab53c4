/** The documents that agents write (etcd_agent/rollout/DESIGN.md). Any host may write anything, so each field is converted. */

import { type Bytes, escaped, toText } from "./bytes";
import type { Pair } from "./files";

export type Document = Record<string, unknown>;

export interface Resource {
  name: string;
  state: string;
  revision: number;
  hash: string;
  sinceS: number;
  error: string;
  reloadPending: boolean;
  drift: string[];
  warnings: string[];
  /** It has neither a probe nor a health check. */
  isUntested: boolean;
  isCrashing: boolean;
  /** The certificate to renew first, if it has any: the file, when it is overdue, and when it expires. */
  served: [string, number, number][];
  keys: string[];
  /** Its state and its error are those of its held parts. */
  isOnlyHeld: boolean;
  /** The parts that keep their last good keys. */
  held: { name: string; keys: string[]; authors: string[]; cause: string }[];
}

/** `passing`: the last check; undefined before the first. */
export interface Offer {
  name: string;
  key: string;
  address: string;
  checks: string[];
  passing?: boolean;
}

export interface Host {
  name: string;
  isAlive: boolean;
  group: string;
  isCanary: boolean;
  hasRefusedReload: boolean;
  /** Another running agent writes the same reports. */
  hasTwin: boolean;
  answersPlans: boolean;
  /** It follows only the requests for its group. */
  hasGroupPlans: boolean;
  /** The Unix time at which its certificate or its CA expires. */
  certificateExpires?: number;
  offers: Offer[];
  resources: Resource[];
}

export const textOf = (value: unknown) =>
  typeof value === "string" ? value : value == null ? "" : JSON.stringify(value);
export const listOf = (value: unknown): unknown[] => (Array.isArray(value) ? value : []);
export const objectOf = (value: unknown) => (value && typeof value === "object" ? (value as Document) : {});
export const numberOf = (value: unknown) =>
  typeof value === "number" && value >= 0 && value < 2 ** 53 ? value : 0;

/** Empty if the value is no JSON object. */
export function documentOf(value: Bytes): Document {
  try {
    return objectOf(JSON.parse(toText(value) ?? ""));
  } catch {
    return {};
  }
}

/** The name of a host, group or resource from its part of a key (`key_part` in etcd_fleet/). */
export function nameOf(part: string): string {
  return escaped(
    part.replace(/%([0-9A-F]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16))) as Bytes,
  );
}

export function partOf(name: string): string {
  const encoded = encodeURIComponent(name.toWellFormed()).replace(/%(40|3A|2B|3D|2C)/g, decodeURIComponent);
  return encoded.replace(/[!'()*]/g, (sign) => `%${sign.charCodeAt(0).toString(16).toUpperCase()}`);
}

/** A fleet has thousands of reports, and each change leaves all but one as they were. */
const reports = new WeakMap<Pair, Document>();

/** From the keys that begin with `prefix`, which ends with "/". */
export function hostsOf(prefix: Bytes, pairs: Pair[]): Host[] {
  const hosts = new Map<string, Host>();
  for (const pair of pairs) {
    const [part = "", resource, further] = pair.key.slice(prefix.length).split("/");
    if (further !== undefined) continue;
    const document = reports.get(pair) ?? documentOf(pair.value);
    reports.set(pair, document);
    const host = hosts.get(part) ?? { ...aboutOf({}), name: nameOf(part), isAlive: false, resources: [] };
    if (resource === undefined) Object.assign(host, aboutOf(document), { isAlive: true });
    else host.resources.push(resourceOf(nameOf(resource), document));
    hosts.set(part, host);
  }
  return [...hosts.values()].sort((one, other) => (one.name < other.name ? -1 : 1));
}

function aboutOf(document: Document) {
  const offers = listOf(document.services).map(objectOf);
  return {
    group: textOf(document.group),
    hasRefusedReload: document.reload_refused === true,
    hasTwin: document.has_twin === true,
    isCanary: document.canary === true,
    answersPlans: document.plans === true || document.group_plans === true,
    hasGroupPlans: document.group_plans === true,
    certificateExpires:
      typeof document.certificate_expires === "number" ? document.certificate_expires : undefined,
    offers: offers.map((offer) => ({
      name: textOf(offer.name),
      key: textOf(offer.key),
      address: textOf(offer.address),
      checks: listOf(offer.checks).map(textOf),
      passing: typeof offer.passing === "boolean" ? offer.passing : undefined,
    })),
  };
}

function resourceOf(name: string, document: Document): Resource {
  const { file, overdue, expires } = objectOf(document.certificate);
  return {
    name,
    state: textOf(document.state) || "UNKNOWN",
    revision: numberOf(document.revision),
    hash: textOf(document.hash),
    sinceS: numberOf(document.since),
    error: textOf(document.error),
    reloadPending: document.reload_pending === true,
    drift: listOf(document.drift).map(textOf),
    warnings: listOf(document.warnings).map(textOf),
    isUntested: document.untested === true,
    isCrashing: document.crashing === true,
    served: file ? [[textOf(file), numberOf(overdue), numberOf(expires)]] : [],
    keys: listOf(document.keys).map(textOf),
    isOnlyHeld: document.other_parts === "APPLIED",
    held: listOf(document.held)
      .map(objectOf)
      .map(({ name, keys, authors, cause }) => ({
        name: textOf(name),
        keys: listOf(keys).map(textOf),
        authors: listOf(authors).map(textOf),
        cause: textOf(cause),
      })),
  };
}

const isApplied = (resource: Resource) =>
  resource.state === "APPLIED" && !resource.reloadPending && !resource.drift.length && !resource.held.length;

export const isWell = (host: Host) =>
  host.isAlive && !host.hasRefusedReload && !host.hasTwin && host.resources.every(isApplied);

export const isChanging = ({ isAlive, resources }: Host) =>
  isAlive && resources.some(({ state }) => ["PENDING", "WAITING_SLOT", "APPLYING"].includes(state));

export const isReading = ({ keys }: Resource, key: string) =>
  keys.some((top) => !top || key === top || key.startsWith(`${top}/`));

/** Whether a resource of the host follows this key. */
export const follows = (host: Host, key: string) => host.resources.some((each) => isReading(each, key));

/** The folders below plan/ for a request about these keys. A group gets it only if a host of it has read one. */
export function planFolders(hosts: Host[], keys: string[]): string[] {
  const folders = new Set<string>();
  for (const host of hosts) {
    const reading = host.resources.filter((resource) => keys.some((key) => isReading(resource, key)));
    if (host.hasGroupPlans) {
      if (reading.some(({ state }) => state !== "UNKNOWN")) folders.add(`group/${partOf(host.group)}`);
    } else if (host.answersPlans && reading.length) folders.add("request");
  }
  return folders.size ? [...folders] : ["request"]; // Hosts without reports can answer too.
}
