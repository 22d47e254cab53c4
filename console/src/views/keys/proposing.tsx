/** What the dialogs that write do instead, for a user who may only propose. */

import { inquire, sent } from "../../api/questions";
import type { KeyChange } from "../../model/changeSet";
import { t } from "../../strings";
import { ask, notify } from "../../ui/dialogs";
import { NoteField } from "../../ui/parts";
import { Changes } from "../../ui/ValueDiff";
import { keysChanged } from "./drafts";

export async function submitProposal(changes: KeyChange[], note = "", isRestore = false): Promise<void> {
  const number = await inquire<string>("propose", { changes: sent(changes), note, isRestore });
  keysChanged.value++;
  notify(t("Proposal {number} waits for approval.", { number }));
}

export function askToPropose(changes: KeyChange[], suggestion?: string): void {
  ask({
    title: t("Propose this change?"),
    action: t("Propose"),
    isWide: true,
    children: (
      <>
        <Changes changes={changes} />
        <NoteField suggestion={suggestion} />
      </>
    ),
    run: (field) => submitProposal(changes, field("note")),
  });
}
