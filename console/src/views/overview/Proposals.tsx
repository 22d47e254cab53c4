/** The open proposals that the user may read; and reviewing one. */

import { useEffect, useRef, useState } from "preact/hooks";
import { user } from "../../api/identity";
import {
  close,
  describe,
  mayWrite,
  type Open,
  openProposals,
  type Review,
  reviewOf,
} from "../../api/proposals";
import { escaped } from "../../model/bytes";
import { caveatOf, MAX_OPEN, type Verb } from "../../model/proposals";
import { count, moment } from "../../model/units";
import { t } from "../../strings";
import { Dialog, show } from "../../ui/dialogs";
import { useCell, useLoad } from "../../ui/hooks";
import { Badge, Facts, Field, Literal, Problem, Section, Table, Wait } from "../../ui/parts";
import { go, link, place } from "../../ui/place";
import { Changes, PAGE_CHANGES } from "../../ui/ValueDiff";
import { named } from "../fleet/hosts";
import { mayPlan, Plans } from "../fleet/Plan";
import { UndoneWarning } from "../fleet/RolloutChanges";
import { notifyWritten, spansOf } from "../fleet/saved";
import { keysChanged } from "../keys/drafts";

const INTERVAL_S = 5;

const proposerOf = ({ made }: Open) =>
  made?.user ? <bdi>{made.user}</bdi> : <Badge tone="warn">{t("cannot be verified")}</Badge>;
const timeOf = ({ made }: Open) => (made?.time ? moment(Number(made.time) * 1000) : "");

export function Proposals() {
  const known = useRef<Open[]>([]);
  const found = useLoad(() => openProposals(known.current), [useCell(keysChanged)], INTERVAL_S);
  const open = (known.current = found.value?.open ?? known.current);
  const linked = useCell(place).query.get("proposal");
  const wanted = open.find(({ number }) => String(number) === linked);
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
          <a href={link("overview", { proposal: String(proposal.number) })}>{String(proposal.number)}</a>,
          timeOf(proposal),
          proposerOf(proposal),
          <ProposedKeys proposal={proposal} />,
          proposal.note && <bdi class="long">{proposal.note}</bdi>,
          <button onClick={() => review(proposal)}>{t("Review")}</button>,
        ]}
      </Table>
      {found.value && found.value.total > MAX_OPEN && (
        <p class="note warn">{t("and {count} more", { count: count(found.value.total - MAX_OPEN) })}</p>
      )}
    </Section>
  );
}

function ProposedKeys({ proposal: { changes, folder, isOutdated } }: { proposal: Open }) {
  return (
    <div class="stack">
      <Literal of={changes[0]?.key ?? folder} />
      {!changes.length && <Badge tone="bad">{t("invalid")}</Badge>}
      {isOutdated && <Badge tone="warn">{t("outdated")}</Badge>}
      {changes.length > 1 && (
        <span class="quiet">{t("and {count} more", { count: count(changes.length - 1) })}</span>
      )}
    </div>
  );
}

/** It reads the proposal once and follows nothing, so that Approve is about what is on the screen. */
function ReviewDialog({ proposal, onClose }: { proposal: Open; onClose(): void }) {
  const loaded = useLoad(() => reviewOf(proposal), []);
  const review = loaded.value;
  const { number, key, changes } = proposal;
  const proposer = review?.made?.user ?? "";
  const isApprover = mayWrite([key, ...changes.map((change) => change.key)]);
  const mayApprove = review && isApprover && !review.problem && !review.outdated;
  const mayWithdraw = mayWrite([key]) && (proposer ? proposer === user().name : !isApprover);
  const caveat = mayApprove && caveatOf(proposer, user().name);

  const closing = (verb: Verb, told: string) => async (field: (name: string) => string) => {
    await close(verb, review as Review, field("comment")).finally(() => keysChanged.value++);
    notifyWritten(told, verb === "approved" ? spansOf(changes) : []);
  };
  const other = mayWithdraw
    ? { action: t("Withdraw"), run: closing("withdrew", t("Proposal {number} was withdrawn.", { number })) }
    : { action: t("Reject"), run: closing("rejected", t("Proposal {number} was rejected.", { number })) };
  const mayClose = review && (mayWithdraw || isApprover);

  return (
    <Dialog
      title={t("Proposal {number}", { number })}
      isWide
      action={mayApprove ? t("Approve") : undefined}
      run={mayApprove ? closing("approved", t("Proposal {number} was approved.", { number })) : undefined}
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
  const { number, key, changes, problem, outdated, leased } = review;
  const facts = [
    [t("Proposer"), proposerOf(review)],
    [t("Time"), timeOf(review) || "–"],
    [t("Keys"), count(changes.length)],
    [t("Note"), <bdi class="long">{review.note || "–"}</bdi>],
  ];
  return (
    <>
      <Facts facts={facts} hasFocus />
      <Problem error={problem && `${t("This proposal is invalid.")} ${describe(problem)}`} />
      <Problem error={outdated && `${t("This proposal is outdated, and must be made again.")} ${outdated}`} />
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
          <Plans
            request={{ proposal: btoa(key), number: String(number) }}
            keys={changes.map(({ key }) => key)}
          />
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
