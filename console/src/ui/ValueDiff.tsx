/** Two values of a key as a diff of lines, without secrets. Each view that compares values uses it. */

import { useMemo, useState } from "preact/hooks";
import type { Masked } from "../api/masks";
import { type Bytes } from "../model/bytes";
import type { KeyChange } from "../model/changeSet";
import { count } from "../model/units";
import { comparable } from "../model/values";
import { t } from "../strings";
import { Diff } from "./Code";
import { Badge, Literal, Wait } from "./parts";
import { Reveal, useMasks } from "./secrets";

export const PAGE_CHANGES = 10;

/** Without a value, the key does not exist. */
export interface Side {
  label: string;
  value?: Bytes;
}

interface Props {
  name: Bytes;
  left: Side;
  right: Side;
}

/** `masks`: of the left and the right value. */
function MaskedDiff({ name, left, right, masks }: Props & { masks: Masked[] }) {
  const { mode, texts } = useMemo(
    () =>
      comparable(
        name,
        masks.map(({ shown }) => shown),
      ),
    masks,
  );
  const [before, after] = masks.map(({ parts }) => JSON.stringify(parts));
  const isMasked = before !== "[]" || after !== "[]";
  const isSecretChanged = left.value !== undefined && right.value !== undefined && before !== after;
  const side = ({ label, value }: Side, text = "") => ({
    label: value === undefined ? `${label}: ${t("no such key")}` : value ? label : `${label}: ${t("empty")}`,
    text,
  });
  return (
    <>
      <Diff mode={mode} left={side(left, texts[0])} right={side(right, texts[1])} />
      {isMasked && (
        <div class="bar">
          <Reveal />
          {isSecretChanged && <Badge tone="warn">{t("A secret differs.")}</Badge>}
        </div>
      )}
    </>
  );
}

export function ValueDiff(props: Props) {
  const values = [props.left.value, props.right.value];
  const masks = useMasks(() => values.map((value) => ({ key: props.name, value })), [props.name, ...values]);
  return <Wait of={masks}>{(found) => <MaskedDiff {...props} masks={found} />}</Wait>;
}

function Kind({ change: { value, seen } }: { change: KeyChange }) {
  if (value === undefined) return <Badge tone="bad">{t("deleted")}</Badge>;
  return <Badge tone={seen ? "warn" : "good"}>{seen ? t("replaced") : t("new")}</Badge>;
}

/** What a confirmation is about. `changes` must stay the same array while it is the same plan. */
export function Changes({ changes }: { changes: KeyChange[] }) {
  const [most, setMost] = useState(PAGE_CHANGES);
  const shown = changes.slice(0, most);
  const pairs = () =>
    shown.flatMap(({ key, old, value }) => [
      { key, value: old },
      { key, value },
    ]);
  return (
    <Wait of={useMasks(pairs, [changes, most], changes)}>
      {(masks) => (
        <div class="stack changes">
          {shown.map((change, at) => (
            <div class="change" key={change.key}>
              <div class="bar">
                <Kind change={change} />
                <Literal of={change.key} />
              </div>
              <MaskedDiff
                name={change.key}
                left={{ label: t("Now"), value: change.old }}
                right={{ label: t("Afterwards"), value: change.value }}
                masks={masks.slice(2 * at, 2 * at + 2)}
              />
            </div>
          ))}
          {changes.length > most && (
            <button type="button" onClick={() => setMost(3 * most)}>
              {t("Show more ({count} left)", { count: count(changes.length - most) })}
            </button>
          )}
        </div>
      )}
    </Wait>
  );
}

export const SeveralTransactions = ({ parts }: { parts: KeyChange[][] }) =>
  parts.length > 1 ? (
    <p class="note warn">
      {t("These changes need {count} transactions; agents can see a part of them.", { count: parts.length })}
    </p>
  ) : null;
