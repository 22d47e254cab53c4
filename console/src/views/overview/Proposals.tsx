/** The open proposals that the user may read; and reviewing one. */

import { useEffect, useState } from "preact/hooks";
import { user } from "../../api/identity";
import { mayWrite } from "../../api/proposals";
import { inquire, received, type SentChange } from "../../api/questions";
import { type Bytes, escaped } from "../../model/bytes";
import type { KeyChange } from "../../model/changeSet";
import { type Phrase, said } from "../../model/phrases";
import { count, moment } from "../../model/units";
import { t } from "../../strings";
import { useAnswer } from "../../ui/answers";
import { Dialog, show } from "../../ui/dialogs";
import { useCell, useLoad } from "../../ui/hooks";
import { Badge, Facts, Field, Literal, Problem, Section, Table, Wait } from "../../ui/parts";
import { go, link, place } from "../../ui/place";
import { Changes, PAGE_CHANGES } from "../../ui/ValueDiff";
import { named } from "../fleet/hosts";
import { mayPlan, Plans } from "../fleet/Plan";
import { UndoneWarning } from "../fleet/RolloutChanges";
import { notifyWritten } from "../fleet/saved";
import { keysChanged } from "../keys/drafts";

const INTERVAL_S = 5;

/** `key`: where it is stored. `proposer` is "" if that is not known. */
interface Open {
  number: string;
  key: Bytes;
  firstKey: Bytes;
  keyCount: number;
  note: string;
  proposer: string;
  timeS: number;
  problem: Phrase | null;
  isOutdated?: boolean;
}

/** `obstacle`: why it cannot be approved. `caveat`: what an approver must accept. */
type Review<Change = KeyChange> = Open & {
  changes: Change[];
  leased: Bytes[];
  obstacle: string;
  caveat: "OWN" | "UNVERIFIED" | null;
};

const proposerOf = ({ proposer }: Open) =>
  proposer ? <bdi>{proposer}</bdi> : <Badge tone="warn">{t("cannot be verified")}</Badge>;
const timeOf = ({ timeS }: Open) => (timeS ? moment(timeS * 1000) : "");

export function Proposals() {
  const found = useAnswer<{ open: Open[]; total: number }>("proposals", () => ({}), [], {
    intervalS: INTERVAL_S,
  });
  useEffect(() => keysChanged.subscribe(found.reload), []);
  const open = found.value?.open ?? [];
  const linked = useCell(place).query.get("proposal");
  const wanted = open.find(({ number }) => number === linked);
  const review = (proposal: Open) =>
    show((hide) => (
      <ReviewDialog proposal={proposal} onClose={() => (hide(), linked && go({ proposal: "" }))} />
    ));
  useEffect(() => void (wanted && review(wanted)), [wanted?.number]);
  const isMissing = linked && found.value && !wanted;
  if (!open.length && !found.error && !isMissing) return null;
  return (
    <Section title={t("Open proposals")}>
      <Problem error={found.error} />
      {isMissing && (
        <p class="note">{t("Proposal {number} is closed, or you may not read it.", { number: linked })}</p>
      )}
      <Table
        label={t("Open proposals")}
        heads={[t("Number"), t("Time"), t("Proposer"), t("Keys"), t("Note"), t("Action")]}
        items={open}
        keyOf={({ key }) => key}
      >
        {(proposal) => [
          <a href={link("overview", { proposal: proposal.number })}>{proposal.number}</a>,
          timeOf(proposal),
          proposerOf(proposal),
          <ProposedKeys proposal={proposal} />,
          proposal.note && <bdi class="long">{proposal.note}</bdi>,
          <button onClick={() => review(proposal)}>{t("Review")}</button>,
        ]}
      </Table>
      {found.value && found.value.total > open.length && (
        <p class="note warn">{t("and {count} more", { count: count(found.value.total - open.length) })}</p>
      )}
    </Section>
  );
}

function ProposedKeys({ proposal: { firstKey, keyCount, problem, isOutdated } }: { proposal: Open }) {
  return (
    <div class="stack">
      <Literal of={firstKey} />
      {problem && <Badge tone="bad">{t("invalid")}</Badge>}
      {isOutdated && <Badge tone="warn">{t("outdated")}</Badge>}
      {keyCount > 1 && <span class="quiet">{t("and {count} more", { count: count(keyCount - 1) })}</span>}
    </div>
  );
}

/** It reads the proposal once and follows nothing, so that Approve is about what is on the screen. */
function ReviewDialog({ proposal, onClose }: { proposal: Open; onClose(): void }) {
  const { number, key, proposer } = proposal;
  const loaded = useLoad(async (): Promise<Review> => {
    const found = await inquire<Review<SentChange>>("proposal", { number });
    return { ...found, changes: received(found.changes) };
  }, []);
  const review = loaded.value;
  const changes = review?.changes ?? [];
  const isApprover = mayWrite([key, ...changes.map((change) => change.key)]);
  const mayApprove = review && isApprover && !review.problem && !review.obstacle;
  const mayWithdraw = mayWrite([key]) && (proposer ? proposer === user().name : !isApprover);
  const caveat = mayApprove && review.caveat;

  const closing = (verb: string, told: string) => async (field: (name: string) => string) => {
    await inquire("close", { number, verb, caveat, comment: field("comment") }).finally(
      () => keysChanged.value++,
    );
    notifyWritten(told, verb === "approve" ? changes : []);
  };
  const other = mayWithdraw
    ? { action: t("Withdraw"), run: closing("withdraw", t("Proposal {number} was withdrawn.", { number })) }
    : { action: t("Reject"), run: closing("reject", t("Proposal {number} was rejected.", { number })) };
  const mayClose = review && (mayWithdraw || isApprover);

  return (
    <Dialog
      title={t("Proposal {number}", { number })}
      isWide
      action={mayApprove ? t("Approve") : undefined}
      run={mayApprove ? closing("approve", t("Proposal {number} was approved.", { number })) : undefined}
      other={mayClose ? other : undefined}
      onClose={onClose}
    >
      <Wait of={loaded}>{(found) => <Details review={found} />}</Wait>
      {mayClose && (
        <Field label={t("Comment")}>
          {/* Enter would approve, also after the reason for a rejection. */}
          <input name="comment" onKeyDown={(event) => event.key === "Enter" && event.preventDefault()} />
        </Field>
      )}
      {caveat && (
        <label class="note warn">
          <input type="checkbox" required />
          {caveat === "OWN"
            ? t("Approve my own proposal. The log says so.")
            : t("Approve it although its proposer cannot be verified. The log says so.")}
        </label>
      )}
    </Dialog>
  );
}

function Details({ review }: { review: Review }) {
  const [isPlanned, setPlanned] = useState(false);
  const { number, key, changes, problem, obstacle, leased } = review;
  const facts = [
    [t("Proposer"), proposerOf(review)],
    [t("Time"), timeOf(review) || "–"],
    [t("Keys"), count(changes.length)],
    [t("Note"), <bdi class="long">{review.note || "–"}</bdi>],
  ];
  return (
    <>
      <Facts facts={facts} hasFocus />
      <Problem error={problem ? `${t("This proposal is invalid.")} ${said(problem)}` : ""} />
      <Problem error={obstacle && `${t("This proposal cannot be approved:")} ${obstacle}`} />
      {leased.length > 0 && (
        <p class="note warn">
          {t("These keys keep their leases: {keys}", { keys: named(leased.map(escaped)) })}
        </p>
      )}
      {/* The diffs come in pages, and no key may hide on a later one. */}
      {changes.length > PAGE_CHANGES && (
        <pre>
          {changes.map(({ key, value, seen }) => (
            <div>{`${value === undefined ? "-" : seen ? "~" : "+"} ${escaped(key)}`}</div>
          ))}
        </pre>
      )}
      <UndoneWarning keys={changes.map(({ key }) => key)} />
      <Changes changes={changes} />
      {isPlanned ? (
        <div class="stack plans" tabIndex={0} role="region" aria-label={t("What the hosts would change")}>
          <h3>{t("What the hosts would change")}</h3>
          <Plans changes={changes} proposal={{ proposal: btoa(key), number }} />
        </div>
      ) : (
        changes.length > 0 &&
        mayPlan() && (
          <div class="bar">
            <button type="button" onClick={() => setPlanned(true)}>
              {t("Ask the hosts")}
            </button>
          </div>
        )
      )}
    </>
  );
}
