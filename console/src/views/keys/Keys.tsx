/** The view of keys: the tree, the chosen key, and what can be done with many keys at once. */

import { useEffect, useState } from "preact/hooks";
import { call } from "../../api/gateway";
import { identify, identity, user } from "../../api/identity";
import { revisionAt } from "../../api/keys";
import { type Bytes, escaped, unescaped } from "../../model/bytes";
import type { Child } from "../../model/listing";
import { below, merged, single, without } from "../../model/spans";
import { count } from "../../model/units";
import { t } from "../../strings";
import { act, ask, show } from "../../ui/dialogs";
import { useCell } from "../../ui/hooks";
import { Field, Literal, Setting } from "../../ui/parts";
import { go, keyLink, place, separator } from "../../ui/place";
import { agentsPrefixes } from "../fleet/hosts";
import { Reach } from "../../ui/Reach";
import { DeleteDialog, ExportDialog } from "./bulk";
import { ImportDialog } from "./Import";
import { Detail } from "./Detail";
import { beginDraft, drafts, keysChanged } from "./drafts";
import { Tree } from "./Tree";

export function Keys() {
  const { query } = useCell(place);
  const prefix = unescaped(query.get("prefix") ?? "");
  const chosen = unescaped(query.get("key") ?? "");
  const revision = BigInt(/^\d{1,18}$/.exec(query.get("at") ?? "")?.[0] ?? 0);
  const split = unescaped(useCell(separator));
  const unsaved = [...useCell(drafts).keys()].filter((key) => key !== chosen);
  // Who only steers rollouts writes no key by hand.
  const writable = agentsPrefixes()
    .map(below)
    .reduce(without, useCell(identity)?.writable ?? []);
  const mayWrite = writable.length > 0 && !revision;
  const [marked, setMarked] = useState<Child[]>([]);
  const spans = merged(marked.map(({ key, isFolder }) => (isFolder ? below(key) : single(key))));
  const changes = useCell(keysChanged);
  // A mark that is not visible must not be deleted with the others.
  useEffect(() => setMarked([]), [prefix, split, revision, changes]);

  const refresh = () => act(() => identify(user().name).then(() => keysChanged.value++));
  const folder =
    split && chosen.includes(split) ? chosen.slice(0, chosen.lastIndexOf(split) + split.length) : prefix;

  return (
    <>
      {revision > 0n && (
        <p class="note warn">
          {t("These are the keys at revision {revision}. They cannot be changed.", { revision })}
          <button onClick={() => go({ at: "" })}>{t("Back to the present")}</button>
        </p>
      )}
      {unsaved.length > 0 && (
        <p class="note">
          {t("Not saved yet:")}
          {unsaved.map((key) => (
            <a href={keyLink(key)}>
              <Literal of={key} />
            </a>
          ))}
        </p>
      )}
      <div class="split">
        <section class="card" aria-label={t("Tree")}>
          <div class="bar">
            <Setting
              isSearch
              label={t("Prefix")}
              hint="/app/"
              value={escaped(prefix)}
              onSet={(prefix) => go({ prefix })}
            />
            <Setting
              label={t("Separator")}
              size={3}
              value={separator.value}
              onSet={(text) => (separator.value = text)}
            />
          </div>
          <div class="bar">
            {mayWrite && <button onClick={() => askForKey(folder as Bytes)}>{t("New key")}</button>}
            {mayWrite && (
              <button onClick={() => show((onClose) => <ImportDialog onClose={onClose} />)}>
                {t("Import")}
              </button>
            )}
            <button
              onClick={() =>
                show((onClose) => (
                  <ExportDialog
                    spans={spans.length ? spans : [below(prefix)]}
                    revision={revision}
                    onClose={onClose}
                  />
                ))
              }
            >
              {t("Export")}
            </button>
            <button onClick={askForPast}>{t("Past")}</button>
            <button onClick={refresh}>{t("Refresh")}</button>
          </div>
          <Tree
            key={`${prefix.length} ${prefix}${split} ${revision}`}
            {...{ prefix, split, revision, chosen, marked, changes }}
            onMark={setMarked}
          />
          {marked.length > 0 && (
            <div class="bar">
              <span class="grow">{t("Marked: {count}", { count: count(marked.length) })}</span>
              <button onClick={() => setMarked([])}>{t("Unmark")}</button>
              {mayWrite && (
                <button onClick={() => show((onClose) => <DeleteDialog spans={spans} onClose={onClose} />)}>
                  {t("Delete marked")}
                </button>
              )}
            </div>
          )}
        </section>
        {chosen ? (
          <Detail key={chosen} name={chosen} revision={revision} />
        ) : (
          <p class="card quiet">{t("Choose a key in the tree. Press ? for the keyboard's shortcuts.")}</p>
        )}
      </div>
    </>
  );
}

function askForKey(folder: Bytes) {
  ask({
    title: t("New key"),
    action: t("Continue"),
    children: (
      <Field label={t("Key")}>
        <input name="key" required spellcheck={false} defaultValue={escaped(folder)} />
      </Field>
    ),
    async run(field) {
      const key = unescaped(field("key"));
      if ((await call("Range", { key, count_only: true })).count)
        throw new Error(t("This key exists already."));
      if (!drafts.value.has(key)) beginDraft(key, undefined, "text");
      go({ key: escaped(key) });
    },
  });
}

function askForPast() {
  ask({
    title: t("Show the keys of the past"),
    action: t("Show"),
    children: (
      <>
        <Field label={t("Revision")}>
          <input name="revision" type="number" min={1} />
        </Field>
        <Field label={t("or time")}>
          <input name="time" type="datetime-local" step={1} />
        </Field>
        {user()
          .readable.slice(0, 1)
          .map((span) => (
            <Reach span={span} />
          ))}
      </>
    ),
    async run(field) {
      if (!field("revision") && !field("time")) throw new Error(t("Expected a revision or a time."));
      go({ at: field("revision") || String(await revisionAt(new Date(field("time")).getTime())) });
    },
  });
}
