/** The members of the cluster, and the origin at which this page reaches each. */

import { hexId } from "../model/units";
import { call } from "./gateway";
import type { Member } from "./generated";
import { endpoint, session } from "./link";

/** `name`: its ID until it has started. `origin` is undefined if the page's policy permits none of its URLs. */
export type Located = Member & { origin?: string };

/** The member that has served the page may be known to the browser by a name that it does not advertise. */
let homeId: bigint | undefined;

const originOf = (url: string) => (URL.canParse(url) ? new URL(url).origin : "");
const isLoopback = (origin: string) => /^https?:\/\/(localhost|127\.[\d.]+|\[::1\])(:|$)/.test(origin);

export async function readMembers(): Promise<Located[]> {
  const asked = endpoint.value;
  const { members, header } = await call("MemberList", {});
  if (asked === location.origin && endpoint.value === asked) homeId = header.member_id;
  const located = members.map((member) => {
    const origins = member.clientURLs.map(originOf).filter((origin) => session.origins.includes(origin));
    // Members often advertise localhost besides their address, which is not them for a browser elsewhere.
    const origin =
      member.ID === homeId ? location.origin : (origins.find((each) => !isLoopback(each)) ?? origins[0]);
    return { ...member, name: member.name || hexId(member.ID), origin };
  });
  return located.sort((one, other) => one.name.localeCompare(other.name));
}
