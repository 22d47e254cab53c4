/** Who has changed a key. */

import type { KeyValue } from "../../api/generated";
import { authorsOf } from "../../api/log";
import { moment } from "../../model/units";
import { t } from "../../strings";
import { useLoad } from "../../ui/hooks";

export function LastChange({ stored: { key, mod_revision } }: { stored: KeyValue }) {
  const change = useLoad(
    async () => (await authorsOf(key, mod_revision, mod_revision)).get(mod_revision),
    [mod_revision],
  ).value;
  if (!change?.time) return <>–</>;
  const time = moment(Number(change.time) * 1000);
  return (
    <>
      {change.user ? t("{time} by {user}", { time, user: change.user }) : time}
      {change.note && (
        <>
          : <bdi>{change.note}</bdi>
        </>
      )}
    </>
  );
}
