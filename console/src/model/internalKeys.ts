/** The keys of etcd-py's own programs, which lists and exports leave out. */

import type { Bytes } from "./bytes";
import { DECLARATIONS, RECORDS } from "./constants";
import { below, contains, type Span, without } from "./spans";

export const INTERNAL: Bytes[] = [...RECORDS, ...DECLARATIONS];

/** Those of the `known` prefixes that are within the span, unless it names them. */
export const leftOut = (span: Span, known = INTERNAL) =>
  known.filter((each) => contains(span, each) && span.key !== each && `${span.key}/` !== each);

export const withoutInternal = (span: Span, known = INTERNAL) =>
  leftOut(span, known).map(below).reduce(without, [span]);
