/** What the dialogs that write do instead, for a user who may only propose. */

import { transactionsOf } from "../../api/changeSet";
import { mustPropose, propose } from "../../api/proposals";
import type { KeyChange } from "../../model/changeSet";
import { t } from "../../strings";
import { ask, notify } from "../../ui/dialogs";
import { NoteField } from "../../ui/parts";
import { Changes } from "../../ui/ValueDiff";
import { keysChanged } from "./drafts";

/** The transactions for these changes. A proposal is one, and the server would refuse to check its writes. */
export const partsOf = async (changes: KeyChange[]) =>
  mustPropose(changes.map(({ key }) => key)) ? [changes] : transactionsOf(changes);

export async function submitProposal(changes: KeyChange[], note = ""): Promise<void> {
  const number = await propose(changes, note);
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
