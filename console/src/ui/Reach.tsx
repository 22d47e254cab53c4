/** How far back the history reaches, wherever a compaction may have cut what a view shows. */

import { reachOf } from "../api/log";
import type { Span } from "../model/spans";
import { moment } from "../model/units";
import { t } from "../strings";
import { useLoad } from "./hooks";
import { Problem } from "./parts";

/** `span`: any keys that the user may read. `after`: it is read again when this changes. */
export function Reach({ span, after }: { span: Span; after?: unknown }) {
  const { value, error } = useLoad(() => reachOf(span), [after]);
  if (!value?.revision) return <Problem error={error} />;
  const revision = value.timeMs ? `${value.revision} (${moment(value.timeMs)})` : value.revision;
  return (
    <p class="quiet">
      {t("The history reaches back to revision {revision}. Earlier changes have been compacted.", {
        revision,
      })}
    </p>
  );
}
