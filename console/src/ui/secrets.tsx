/** Secrets are masked until the user asks for them, and again on the next page. */

import { useMemo } from "preact/hooks";
import { call } from "../api/gateway";
import { Cell } from "../model/cell";
import type { KeyChange } from "../model/changeSet";
import { SECRETS } from "../model/internalKeys";
import { type Mask, maskOf } from "../model/secrets";
import { t } from "../strings";
import { type Loaded, useCell, useLoad } from "./hooks";
import { place } from "./place";

export const isRevealed = new Cell(false);
place.subscribe(() => (isRevealed.value = false));

const readDeclarations = async () => (await call("Secrets", {})).kvs;
export const readMask = async () => maskOf(await readDeclarations());

/** `isHiding`: whether anything is declared and masked. */
export type Masking = { mask: Mask; isHiding: boolean };

const NONE: KeyChange[] = [];

/** The declarations that `changes` would write count too. */
export function useMasking(changes = NONE): Loaded<Masking> {
  const declared = useLoad(readDeclarations, []);
  const isShown = useCell(isRevealed);
  const value = useMemo(() => {
    const planned = changes.flatMap(({ key, value }) =>
      key.startsWith(SECRETS) && value !== undefined ? [{ key, value }] : [],
    );
    const hidden = isShown ? [] : declared.value && [...declared.value, ...planned];
    return hidden && { mask: maskOf(hidden), isHiding: hidden.length > 0 };
  }, [declared.value, isShown, changes]);
  return { ...declared, value };
}

export const Reveal = () => (
  <button type="button" onClick={() => (isRevealed.value = true)}>
    {t("Show secrets")}
  </button>
);
