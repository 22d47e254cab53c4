/** Whether the page offers to write or to propose. The store decides what the user may do. */

import type { Bytes } from "../model/bytes";
import { PROPOSALS } from "../model/constants";
import { contains } from "../model/spans";
import { user } from "./identity";

export const mayWrite = (keys: Bytes[]) =>
  keys.every((key) => user().writable.some((span) => contains(span, key)));

/** Whether the user may not write all of these keys, but may write proposals for one. */
export const mustPropose = (keys: Bytes[]) =>
  !mayWrite(keys) &&
  keys.some((key) => key.startsWith("/") && mayWrite([(PROPOSALS + key.slice(1)) as Bytes]));
