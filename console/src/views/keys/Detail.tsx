/** One key: its facts, its value as the store has it now, and its history. */

import { useMemo, useState } from "preact/hooks";
import { deleteUnchanged } from "../../api/changes";
import { call } from "../../api/gateway";
import type { KeyValue } from "../../api/generated";
import { readable, readKey } from "../../api/keys";
import { mayWrite, mustPropose } from "../../api/proposals";
import { type Bytes, escaped, toArray } from "../../model/bytes";
import { changeOf } from "../../model/changeSet";
import { single } from "../../model/spans";
import { duration, hexId, size } from "../../model/units";
import { formatted, type Mode, modeOf } from "../../model/values";
import { t } from "../../strings";
import { Code } from "../../ui/Code";
import { ask } from "../../ui/dialogs";
import { useCell, useFollow, useLoad, useNowS } from "../../ui/hooks";
import { Badge, download, Facts, Literal, NoteField, Problem, Wait } from "../../ui/parts";
import { Reveal, useMasks } from "../../ui/secrets";
import { Changes } from "../../ui/ValueDiff";
import { UndoneWarning } from "../fleet/RolloutChanges";
import { notifyWritten } from "../fleet/saved";
import { LastChange } from "./About";
import { beginDraft, drafts, editable, keysChanged } from "./drafts";
import { Editor, Latin1Note, ModeChoice } from "./Editor";
import { History } from "./History";
import { OnHosts } from "./OnHosts";
import { askToPropose } from "./proposing";

/** `revision` 0 is the present. */
export function Detail({ name, revision }: { name: Bytes; revision: bigint }) {
  const [showsHistory, setShowsHistory] = useState(false);
  const present = useFollow(single(name));
  const past = useLoad(async () => (revision ? [await readKey(name, revision)] : []), [revision]);
  const draft = useCell(drafts).get(name);
  const mayChange = mayWrite([name]) || mustPropose([name]);

  function content() {
    if (!readable(single(name)).length) return <Problem error={t("You may not read this key.")} />;
    if (showsHistory)
      return <Wait of={present}>{([stored]) => <History {...{ name, stored, mayChange }} />}</Wait>;
    if (revision)
      return <Wait of={past}>{([stored]) => <Value name={name} stored={stored} mayChange={false} />}</Wait>;
    // The editor does not wait for the store, so that it works without a connection.
    if (draft) return <Editor name={name} draft={draft} latest={present.value} />;
    return <Wait of={present}>{([stored]) => <Value {...{ name, stored, mayChange }} />}</Wait>;
  }

  return (
    <section class="card" aria-label={t("Key")}>
      <div class="bar">
        <h2 class="grow">
          <Literal of={name} most={2000} />
        </h2>
        <div class="tabs">
          <button aria-pressed={!showsHistory} onClick={() => setShowsHistory(false)}>
            {t("Value")}
          </button>
          <button aria-pressed={showsHistory} onClick={() => setShowsHistory(true)}>
            {t("History")}
          </button>
        </div>
      </div>
      {content()}
      {present.value && readable(single(name)).length > 0 && (
        <OnHosts name={name} stored={present.value[0]} />
      )}
    </section>
  );
}

function Value({ name, stored, mayChange }: { name: Bytes; stored?: KeyValue; mayChange: boolean }) {
  const [wanted, setWanted] = useState<Mode>();
  const masking = useMasks(() => (stored ? [stored] : []), [stored?.value]);
  const mask = masking.value?.[0];
  const shown = useMemo(() => {
    if (!stored || !mask) return undefined;
    const value = mask.shown;
    const { text, mode } = editable(value, wanted ?? modeOf(name, value));
    return { text: formatted(text, mode), mode, isMasked: value !== stored.value };
  }, [stored, wanted, mask]);

  if (!stored) {
    return (
      <div class="bar">
        <span class="quiet">{t("This key does not exist.")}</span>
        {mayChange && <button onClick={() => beginDraft(name, undefined, "text")}>{t("Create")}</button>}
      </div>
    );
  }
  if (!shown) return <Wait of={masking}>{() => null}</Wait>;
  const facts = [
    [t("Size"), size(stored.value.length)],
    [t("Version"), String(stored.version)],
    [t("Created at revision"), String(stored.create_revision)],
    [t("Changed at revision"), String(stored.mod_revision)],
    [t("Lease"), stored.lease ? <LeaseFact id={stored.lease} /> : "–"],
    [t("Last change"), <LastChange stored={stored} />],
  ];
  return (
    <>
      <Facts facts={facts} />
      {mask?.badSeal && (
        <p class="bar">
          <Badge tone="bad">{t("cannot be opened")}</Badge>
          <span class="quiet">{mask.badSeal}</span>
        </p>
      )}
      {mask?.isSealed && (
        <p class="bar">
          <Badge tone="good">{t("sealed")}</Badge>
          <span class="quiet">{t("Only the holders of the private key can open this value.")}</span>
        </p>
      )}
      <Code text={shown.text} mode={shown.mode} label={t("Value")} />
      <div class="bar">
        {mayChange && (
          <button
            class="primary"
            onClick={() => beginDraft(name, stored, shown.isMasked ? modeOf(name, stored.value) : shown.mode)}
          >
            {t("Edit")}
          </button>
        )}
        <button onClick={() => download(escaped(name).split("/").at(-1) || "value", [toArray(stored.value)])}>
          {t("Download")}
        </button>
        {mayChange && <button onClick={() => askToDelete(stored)}>{t("Delete")}</button>}
        {shown.isMasked && <Reveal />}
        <span class="grow" />
        <ModeChoice mode={shown.mode} onChoose={setWanted} />
      </div>
      <Latin1Note mode={shown.mode} />
    </>
  );
}

const LEASE_CHECK_S = 5;

function LeaseFact({ id }: { id: bigint }) {
  const nowS = useNowS();
  const read = async () => Number((await call("LeaseTimeToLive", { ID: id })).TTL) + Date.now() / 1000;
  const endS = useLoad(read, [id], LEASE_CHECK_S).value;
  return (
    <>{endS ? t("{id}, expires in {time}", { id: hexId(id), time: duration(endS - nowS) }) : hexId(id)}</>
  );
}

function askToDelete(stored: KeyValue) {
  const { key, mod_revision } = stored;
  if (mustPropose([key])) return askToPropose([changeOf(key, undefined, stored)]);
  ask({
    title: t("Delete this key?"),
    action: t("Delete"),
    isDangerous: true,
    isWide: true,
    children: (
      <>
        <Changes changes={[changeOf(key, undefined, stored)]} />
        <UndoneWarning keys={[key]} />
        <NoteField />
      </>
    ),
    async run(field) {
      await deleteUnchanged([single(key)], mod_revision, field("note"));
      keysChanged.value++;
      notifyWritten(t("Deleted. The history has the value until the next compaction."), [stored]);
    },
  });
}
