/** The editors are half of the page's code, so they are loaded after the first view. */

import type { ComponentProps } from "preact";
import { Cell } from "../model/cell";
import type * as Editors from "./editors";
import { useCell, useLoad } from "./hooks";
import { Wait } from "./parts";

const loaded = new Cell<typeof Editors | undefined>(undefined);

export const loadEditors = async () => (loaded.value ??= await import("./editors"));

function useEditors() {
  const value = useCell(loaded);
  return { ...useLoad(loadEditors, []), value };
}

export const Code = (props: ComponentProps<typeof Editors.Code>) => (
  <Wait of={useEditors()}>{({ Code }) => <Code {...props} />}</Wait>
);

export const Diff = (props: ComponentProps<typeof Editors.Diff>) => (
  <Wait of={useEditors()}>{({ Diff }) => <Diff {...props} />}</Wait>
);
