/** Whether a list shows what agents do for themselves: reports, slots, leases. The URL has the choice. */

import { t } from "../../strings";
import { useCell } from "../../ui/hooks";
import { go, place } from "../../ui/place";

export const AgentsChoice = () => (
  <label class="bar">
    <input
      type="checkbox"
      checked={useCell(place).query.has("agents")}
      onChange={(event) => go({ agents: event.currentTarget.checked ? "1" : "" })}
    />
    {t("Show the agents' own traffic")}
  </label>
);
