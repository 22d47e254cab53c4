/** Two values of a key as a diff of lines, without secrets. Each view that compares values uses it. */

import { useMemo, useState } from "preact/hooks";
import { type Bytes, EMPTY, escaped } from "../model/bytes";
import type { KeyChange } from "../model/changeSet";
import { type Mask, unseals } from "../model/secrets";
import { count } from "../model/units";
import { comparable } from "../model/values";
import { t } from "../strings";
import { Diff } from "./Code";
import { Badge, Literal, Wait } from "./parts";
import { Reveal, useMasking } from "./secrets";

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

function MaskedDiff({ name, left, right, mask }: Props & { mask: Mask }) {
  const { mode, texts, isMasked, isSecretChanged } = useMemo(() => {
    const values = [left.value ?? EMPTY, right.value ?? EMPTY];
    const [before, after] = values.map((value) => JSON.stringify(mask.parts(name, value)));
    return {
      ...comparable(
        name,
        values.map((value) => mask(name, value)),
      ),
      isMasked: before !== "[]" || after !== "[]",
      isSecretChanged: left.value !== undefined && right.value !== undefined && before !== after,
    };
  }, [name, left.value, right.value, mask]);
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

export const ValueDiff = (props: Props) => (
  <Wait of={useMasking()}>{({ mask }) => <MaskedDiff {...props} mask={mask} />}</Wait>
);

function Kind({ change: { value, seen } }: { change: KeyChange }) {
  if (value === undefined) return <Badge tone="bad">{t("deleted")}</Badge>;
  return <Badge tone={seen ? "warn" : "good"}>{seen ? t("replaced") : t("new")}</Badge>;
}

/** What a confirmation is about. */
export function Changes({ changes }: { changes: KeyChange[] }) {
  const [most, setMost] = useState(PAGE_CHANGES);
  const masking = useMasking(changes);
  const unsealed = changes.filter(unseals).map(({ key }) => escaped(key));
  return (
    <Wait of={masking}>
      {({ mask }) => (
        <div class="stack changes">
          {unsealed.length > 0 && (
            <p class="note bad">
              {t("Plain text replaces a sealed value, and stays in the history and in backups: {keys}", {
                keys: unsealed.join(", "),
              })}
            </p>
          )}
          {changes.slice(0, most).map((change) => (
            <div class="change" key={change.key}>
              <div class="bar">
                <Kind change={change} />
                <Literal of={change.key} />
              </div>
              <MaskedDiff
                name={change.key}
                left={{ label: t("Now"), value: change.old }}
                right={{ label: t("Afterwards"), value: change.value }}
                mask={mask}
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
