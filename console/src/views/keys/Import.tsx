/** The dialog that does what `etcd-pyctl apply` does. It shows the changes before it makes them. */

import { useEffect, useMemo, useState } from "preact/hooks";
import { writeAll } from "../../api/changeSet";
import { mustPropose } from "../../api/proposals";
import { inquire, received, type SentChange } from "../../api/questions";
import { type Bytes, escaped, fromText, unescaped } from "../../model/bytes";
import type { KeyChange } from "../../model/changeSet";
import { count, size } from "../../model/units";
import { t } from "../../strings";
import { Dialog, notify } from "../../ui/dialogs";
import { Field, NoteField, Upload } from "../../ui/parts";
import { useMasks } from "../../ui/secrets";
import { Changes, SeveralTransactions } from "../../ui/ValueDiff";
import { UndoneWarning } from "../fleet/RolloutChanges";
import { notifyWritten } from "../fleet/saved";
import { useProgress } from "./bulk";
import { keysChanged } from "./drafts";
import { submitProposal } from "./proposing";

const SHOWN_WARNINGS = 20;

/** An uploaded `file` is sent as it is, and is not shown: it may have secrets. "" is: find it out. */
interface Input {
  text: string;
  file?: { name: string; content: Bytes };
  format: string;
  prefix: string;
  keys: string;
  /** The folder in the file that `prefix` replaces. */
  source: string;
}

type Plan = { parts: SentChange[][]; warnings: string[]; source: Bytes };

/** The member tells the format by the name's suffix. */
function fileOf({ text, file, format }: Input) {
  const name = file?.name ?? "text";
  const content = file?.content ?? fromText(text);
  if (!format && /\.(ya?ml|json|env)$/i.test(name)) return { name, content };
  const guess = /^(\xef\xbb\xbf)?\s*\{/.test(content) ? "json" : "yaml";
  return { name: `${name}.${format || guess}`, content };
}

export function ImportDialog({ onClose }: { onClose(): void }) {
  const [input, setInput] = useState<Input>({ text: "", format: "", prefix: "", keys: "", source: "" });
  const [compared, setCompared] = useState<Omit<Plan, "parts"> & { input: Input; parts: KeyChange[][] }>();
  const [done, onProgress] = useProgress();
  const change = (changes: Partial<Input>) => setInput((last) => ({ ...last, ...changes }));
  const plan = compared?.input === input ? compared : undefined;
  const changes = useMemo(() => plan?.parts.flat() ?? [], [plan]);
  const isProposal = useMemo(() => mustPropose(changes.map(({ key }) => key)), [changes]);
  const masks = useMasks(() => changes, [changes], changes).value;
  // Until that is known, the text stays as it is.
  const hasSecrets = masks?.some(({ parts }) => parts.length > 0);

  // The text stays hidden when a conflict has ended the plan.
  const [wasHidden, setHidden] = useState(false);
  useEffect(() => void (plan && hasSecrets !== undefined && setHidden(hasSecrets)), [plan, hasSecrets]);
  const isHidden = (plan && hasSecrets) ?? wasHidden;

  async function compare() {
    const { name, content } = fileOf(input);
    const folders = { prefix: unescaped(input.prefix), source: unescaped(input.prefix && input.source) };
    const found = await inquire<Plan>("import", {
      name,
      content: btoa(content),
      keys: input.keys || undefined,
      ...folders,
    });
    setCompared({ ...found, input, parts: found.parts.map(received) });
  }

  async function write(parts: KeyChange[][], note: string) {
    try {
      if (isProposal) return await submitProposal(changes, note);
      await writeAll(parts, { note }, onProgress);
      const numbers = { done: changes.length, total: changes.length };
      notifyWritten(t("Keys written: {done} of {total}.", numbers), changes);
    } catch (error) {
      setCompared(undefined);
      notify((error as Error).message); // The dialog may have been closed.
      throw error;
    } finally {
      keysChanged.value++;
    }
  }

  return (
    <Dialog
      title={t("Import")}
      action={isProposal ? t("Propose") : changes.length ? t("Write") : t("Compare")}
      isWide
      staysOpen={!changes.length}
      run={(field) => (plan && changes.length ? write(plan.parts, field("note")) : compare())}
      onClose={onClose}
    >
      {input.file ? (
        <p class="note">
          <bdi>{input.file.name}</bdi> {size(input.file.content.length)}
          <button type="button" onClick={() => change({ file: undefined })}>
            {t("Remove")}
          </button>
        </p>
      ) : isHidden ? (
        <p class="note">
          {t("The text has secrets, and is hidden.")}
          <button type="button" onClick={() => (setCompared(undefined), setHidden(false))}>
            {t("Edit")}
          </button>
        </p>
      ) : (
        <Field label={t("Keys and values, as one mapping in JSON or YAML")}>
          <textarea
            rows={plan ? 3 : 8}
            spellcheck={false}
            placeholder="/app/port: 8080"
            value={input.text}
            onInput={(event) => change({ text: event.currentTarget.value })}
          />
        </Field>
      )}
      <div class="bar">
        <Field label={t("Format")}>
          <select value={input.format} onChange={(event) => change({ format: event.currentTarget.value })}>
            <option value="">{t("Automatic")}</option>
            <option value="yaml">YAML</option>
            <option value="json">JSON</option>
            <option value="env">NAME=value</option>
          </select>
        </Field>
        <Field label={t("Put before each key")}>
          <input
            placeholder="--prefix"
            value={input.prefix}
            onInput={(event) => change({ prefix: event.currentTarget.value })}
          />
        </Field>
        {input.prefix && (
          <Field label={t("In place of the directory")}>
            <input
              placeholder={plan ? escaped(plan.source) : ""}
              value={input.source}
              onInput={(event) => change({ source: event.currentTarget.value })}
            />
          </Field>
        )}
        {input.prefix && (
          <Field label={t("The keys have it already")}>
            <select value={input.keys} onChange={(event) => change({ keys: event.currentTarget.value })}>
              <option value="">{t("Automatic")}</option>
              <option value="whole">{t("Yes")} (--keys whole)</option>
              <option value="relative">{t("No")} (--keys relative)</option>
            </select>
          </Field>
        )}
        <NoteField />
        <Upload label={t("Upload")} onFile={(content, name) => change({ file: { name, content } })} />
      </div>
      {plan && (
        <>
          {plan.warnings.slice(0, SHOWN_WARNINGS).map((warning) => (
            <p class="note warn">{warning}</p>
          ))}
          {plan.warnings.length > SHOWN_WARNINGS && (
            <p class="note warn">
              {t("and {count} more", { count: count(plan.warnings.length - SHOWN_WARNINGS) })}
            </p>
          )}
          <UndoneWarning keys={changes.map(({ key }) => key)} />
          <SeveralTransactions parts={plan.parts} />
          <p>
            {changes.length
              ? t("Keys that change: {count}.", { count: count(changes.length) })
              : t("The store has these values already.")}
          </p>
          <Changes changes={changes} />
          {done !== undefined && (
            <p>{t("Keys written: {done} of {total}.", { done, total: changes.length })}</p>
          )}
        </>
      )}
    </Dialog>
  );
}
