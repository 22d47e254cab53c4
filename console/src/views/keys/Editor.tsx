/** Editing a value. Saving shows the diff, and is a compare-and-swap; a concurrent change is shown beside the draft. */

import { useMemo, useRef, useState } from "preact/hooks";
import { check, write } from "../../api/changeSet";
import { call } from "../../api/gateway";
import type { KeyValue } from "../../api/generated";
import { readKey } from "../../api/keys";
import { mustPropose } from "../../api/proposals";
import { KeysChanged } from "../../api/questions";
import type { Bytes } from "../../model/bytes";
import type { KeyChange } from "../../model/changeSet";
import { formatted, type Mode, modeOf, MODES, problemOf, valueOf } from "../../model/values";
import { t } from "../../strings";
import { Code } from "../../ui/Code";
import { act, ask, show } from "../../ui/dialogs";
import { Field, Problem, Upload } from "../../ui/parts";
import { useMasks } from "../../ui/secrets";
import { Changes, ValueDiff } from "../../ui/ValueDiff";
import { UndoneWarning } from "../fleet/RolloutChanges";
import { named } from "../fleet/hosts";
import { mayPlan, PlanDialog } from "../fleet/Plan";
import { notifySaved } from "../fleet/saved";
import { type Draft, drafts, editable, keysChanged, setDraft } from "./drafts";
import { submitProposal } from "./proposing";

export function ModeChoice({ mode, onChoose }: { mode: Mode; onChoose(mode: Mode): void }) {
  const names = { text: t("Text"), json: "JSON", yaml: "YAML", hex: t("Hex") };
  const shownAs = mode === "latin1" ? "text" : mode;
  return (
    <div class="tabs" role="group" aria-label={t("Shown as")}>
      {MODES.map((each) => (
        <button aria-pressed={each === shownAs} onClick={() => each !== shownAs && onChoose(each)}>
          {names[each]}
        </button>
      ))}
    </div>
  );
}

export const Latin1Note = ({ mode }: { mode: Mode }) =>
  mode === "latin1" ? (
    <p class="quiet">{t("This value is not UTF-8. It is shown and saved as Latin-1.")}</p>
  ) : null;

/** Undefined keeps the key's lease. */
async function leaseOf({ lease, leaseText }: Draft): Promise<bigint | undefined> {
  if (lease === "keep") return undefined;
  if (lease === "none") return 0n;
  if (lease === "existing") {
    if (!/^[0-9a-f]{1,16}$/i.test(leaseText)) throw new Error(t("Expected the hexadecimal ID of a lease."));
    return BigInt.asIntN(64, BigInt(`0x${leaseText}`));
  }
  if (!/^[1-9]\d{0,9}$/.test(leaseText)) throw new Error(t("Expected a whole number of seconds."));
  return (await call("LeaseGrant", { TTL: BigInt(leaseText) })).ID;
}

/** `latest`: the key as the watch has delivered it; an empty list if it does not exist. */
export function Editor({ name, draft, latest }: { name: Bytes; draft: Draft; latest?: KeyValue[] }) {
  const [conflict, setConflict] = useState<{ theirs?: KeyValue }>();
  const [error, setError] = useState<Error>();
  const refused = useRef<{ value: Bytes; hosts: string[] }>(undefined);
  const problem = useMemo(
    () => (draft.text ? problemOf(draft.text, draft.mode) : ""),
    [draft.text, draft.mode],
  );
  const wasSealed = useMasks(() => [{ key: name, value: draft.old }], [draft.old]).value?.[0]?.isSealed;
  const isProposal = mustPropose([name]);
  const typed = () => drafts.value.get(name) ?? draft;
  const change = (changes: Partial<Draft>) => setDraft(name, { ...typed(), ...changes });
  const value = () => valueOf(typed().text, typed().mode);

  async function save(saved: Draft, change: KeyChange) {
    const lease = await leaseOf(saved);
    try {
      if (isProposal) await submitProposal([change], saved.note);
      else {
        const revision = await write([change], { note: saved.note, lease });
        if (!saved.seen) keysChanged.value++;
        notifySaved(revision, [change]);
      }
      setDraft(name, undefined);
    } catch (error) {
      if (!(error instanceof KeysChanged)) throw error;
      setConflict({ theirs: await readKey(name) });
      if (saved.lease === "new") await call("LeaseRevoke", { ID: lease });
    }
  }

  async function askToSave() {
    const saved = typed();
    const change = { key: name, value: value(), seen: saved.seen, old: saved.old };
    const hosts = refused.current?.value === change.value ? refused.current.hosts : [];
    await check([change]);
    ask({
      title: hosts.length ? t("Save a value that hosts refuse?") : t("Save this value?"),
      action: hosts.length ? t("Save anyway") : t("Save"),
      ...(isProposal && { title: t("Propose this change?"), action: t("Propose") }),
      isDangerous: hosts.length > 0,
      isWide: true,
      isActionFocused: !hosts.length,
      children: (
        <>
          {hosts.length > 0 && (
            <p class="note bad">
              {t("The plan has shown that these hosts refuse it: {hosts}", { hosts: named(hosts) })}
            </p>
          )}
          <UndoneWarning keys={[name]} />
          <Changes changes={[change]} />
        </>
      ),
      run: () => save(saved, change),
    });
  }

  const submit = () => (setError(undefined), void askToSave().catch(setError));

  if (conflict) {
    const { theirs } = conflict;
    const revision = theirs?.mod_revision ?? 0n;
    const label = theirs ? t("In the store, revision {revision}", { revision }) : t("Deleted");
    return (
      <>
        <Problem error={t("This key was changed while you edited it. Your value was not saved.")} />
        <ValueDiff
          name={name}
          left={{ label, value: theirs?.value }}
          right={{ label: t("Your value"), value: value() }}
        />
        <div class="bar">
          <button onClick={() => (change({ seen: revision, old: theirs?.value }), setConflict(undefined))}>
            {t("Edit my value to replace it")}
          </button>
          <button onClick={() => setDraft(name, undefined)}>{t("Discard my value")}</button>
        </div>
      </>
    );
  }

  const plan = async (proposed: Bytes) =>
    show((onClose) => (
      <PlanDialog
        name={name}
        value={proposed}
        onRefusals={(hosts) => (refused.current = { value: proposed, hosts })}
        onClose={onClose}
      />
    ));
  return (
    <div
      class="stack"
      onKeyDownCapture={(event) =>
        event.key === "Enter" && (event.ctrlKey || event.metaKey) && (event.preventDefault(), submit())
      }
    >
      {latest && (latest[0]?.mod_revision ?? 0n) !== draft.seen && (
        <p class="note warn">{t("This key has changed in the store. Saving shows both values.")}</p>
      )}
      {wasSealed && (
        <p class="note warn">
          {t("This value is sealed. Paste the line that `etcd-pyctl secret seal` prints, not the secret.")}
        </p>
      )}
      <Code
        text={draft.text}
        mode={draft.mode}
        label={t("New value")}
        onChange={(text) => change({ text })}
      />
      <Latin1Note mode={draft.mode} />
      {problem && <p class="note warn">{problem}</p>}
      <Problem error={error} />
      <div class="bar">
        {!isProposal && (
          <Field label={t("Lease")}>
            <select
              value={draft.lease}
              onChange={(event) => change({ lease: event.currentTarget.value as Draft["lease"] })}
            >
              <option value="keep">{t("As it is")}</option>
              <option value="none">{t("No lease")}</option>
              <option value="new">{t("New lease")}</option>
              <option value="existing">{t("Existing lease")}</option>
            </select>
          </Field>
        )}
        {(draft.lease === "new" || draft.lease === "existing") && (
          <Field label={draft.lease === "new" ? t("TTL in seconds") : "ID"}>
            <input
              size={16}
              value={draft.leaseText}
              onInput={(event) => change({ leaseText: event.currentTarget.value })}
            />
          </Field>
        )}
        <Field label={t("Note")}>
          <input value={draft.note ?? ""} onInput={(event) => change({ note: event.currentTarget.value })} />
        </Field>
        <span class="grow" />
        <ModeChoice mode={draft.mode} onChoose={(mode) => act(async () => change(editable(value(), mode)))} />
      </div>
      <div class="bar">
        <button class="primary" onClick={submit}>
          {isProposal ? t("Propose") : t("Save")}
        </button>
        {mayPlan() && <button onClick={() => act(async () => plan(value()))}>{t("Plan")}</button>}
        {(draft.mode === "json" || draft.mode === "yaml") && (
          <button onClick={() => change({ text: formatted(draft.text, draft.mode) })}>{t("Format")}</button>
        )}
        <Upload label={t("Upload")} onFile={(content) => change(editable(content, modeOf(name, content)))} />
        <button onClick={() => setDraft(name, undefined)}>{t("Discard")}</button>
      </div>
    </div>
  );
}
