/** The keys of etcd-py's own programs, as in etcd_client/internal_keys.py; tests/data/change_sets.json has both. */

import type { Bytes } from "./bytes";
import { below, contains, type Span, without } from "./spans";

export const LAST_GOOD = "/_last_good/" as Bytes;
export const PROPOSALS = "/_proposals/" as Bytes;
export const SECRETS = "/_secrets/" as Bytes;
/** What programs write while they run. The others are declarations, which an export includes. */
export const RECORDS = ["/_agents/", "/_etcd/registry/", LAST_GOOD, PROPOSALS] as Bytes[];
export const INTERNAL = [...RECORDS, "/_schemas/", SECRETS] as Bytes[];

/** Those of the `known` prefixes that are within the span, unless it names them. */
export const leftOut = (span: Span, known = INTERNAL) =>
  known.filter((each) => contains(span, each) && span.key !== each && `${span.key}/` !== each);

export const withoutInternal = (span: Span, known = INTERNAL) =>
  leftOut(span, known).map(below).reduce(without, [span]);
