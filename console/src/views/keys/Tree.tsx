/** The tree of keys (WAI-ARIA's pattern "tree view"). A folder is read when it is opened, a page at a time. */

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { user } from "../../api/identity";
import { keysAt } from "../../api/keys";
import { linkState } from "../../api/link";
import { type Bytes, escaped, slice } from "../../model/bytes";
import { type Child, listChildren, type Page } from "../../model/listing";
import { t } from "../../strings";
import { useCell } from "../../ui/hooks";
import { Literal, Problem } from "../../ui/parts";
import { go } from "../../ui/place";

interface Props {
  prefix: Bytes;
  split: Bytes;
  revision: bigint;
  chosen: Bytes;
  marked: Child[];
  /** The open folders are read again when it changes. */
  changes: number;
  onMark(marked: Child[]): void;
}

/** `child`, or the row that reads more of `parent`. */
interface Row {
  id: string;
  parent: Bytes;
  level: number;
  child?: Child;
}

const idOf = ({ key, isFolder }: Child) => `${isFolder ? "folder" : "key"} ${key}`;
/** A key may have thousands of separators; each level costs a request. */
const DEEPEST_OPENED = 16;

/** The pages of the open folders. */
function useFolders({ prefix, split, revision, chosen, changes }: Props) {
  const [folders] = useState(new Map<Bytes, Page | undefined>([[prefix, undefined]]));
  const [reads] = useState(new Map<Bytes, object>());
  const [error, setError] = useState<Error>();
  const [, redraw] = useState({});
  const isConnected = useCell(linkState) === "connected";

  /** Read the page after `known`, and further ones until there are `wanted` children. */
  async function read(folder: Bytes, known?: Page, wanted = 1): Promise<Page | undefined> {
    const own = {};
    reads.set(folder, own);
    folders.set(folder, folders.get(folder));
    redraw({});
    try {
      let page = known;
      do {
        const more = await listChildren(keysAt(revision), user().readable, folder, split, page?.next);
        page = { children: [...(page?.children ?? []), ...more.children], next: more.next };
      } while (page.next !== undefined && page.children.length < wanted);
      if (reads.get(folder) !== own) return undefined;
      folders.set(folder, page);
      setError(undefined);
      redraw({});
      return page;
    } catch (failure) {
      setError(failure as Error);
      return undefined;
    }
  }

  /** Open a folder, and below it the way to the chosen key, or an only child. */
  async function open(folder: Bytes, depth = 0) {
    const children = (folders.get(folder) ?? (await read(folder)))?.children ?? [];
    const next = children.find(
      ({ key, isFolder }) => isFolder && (chosen.startsWith(key) || children.length === 1),
    );
    if (next && depth < DEEPEST_OPENED) await open(next.key, depth + 1);
  }

  function close(folder: Bytes) {
    for (const key of folders.keys()) if (key.startsWith(folder)) (folders.delete(key), reads.delete(key));
    redraw({});
  }

  const again = () =>
    Promise.all([...folders].map(([folder, page]) => read(folder, undefined, page?.children.length)));
  const readAt = useRef(changes);
  useEffect(() => {
    const isStale = readAt.current !== changes || (isConnected && error);
    readAt.current = changes;
    void (isStale ? again() : Promise.resolve()).then(() => open(prefix));
  }, [chosen, changes, isConnected]);
  return { folders, error, open, close, more: (folder: Bytes) => read(folder, folders.get(folder)) };
}

function rowsOf(folders: Map<Bytes, Page | undefined>, parent: Bytes, level: number): Row[] {
  const page = folders.get(parent);
  const rows = (page?.children ?? []).flatMap((child) => [
    { id: idOf(child), parent, level, child },
    ...(child.isFolder && folders.has(child.key) ? rowsOf(folders, child.key, level + 1) : []),
  ]);
  return !page || page.next !== undefined ? [...rows, { id: `more ${parent}`, parent, level }] : rows;
}

export function Tree(props: Props) {
  const { prefix, chosen, marked, onMark } = props;
  const { folders, error, open, close, more } = useFolders(props);
  const rows = rowsOf(folders, prefix, 1);
  const [cursor, setCursor] = useState({ id: idOf({ key: chosen, isFolder: false }), index: 0 });
  // The row "more" is replaced by the first of the new rows.
  const found = rows.findIndex((row) => row.id === cursor.id);
  const active = found < 0 || !rows[found]?.child ? Math.min(cursor.index, rows.length - 1) : found;
  const markedIds = new Set(marked.map(idOf));
  const element = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    if (document.activeElement !== element.current) return;
    element.current?.querySelector(".active")?.scrollIntoView({ block: "nearest" });
  }, [cursor]);

  const moveTo = (index: number) => rows[index] && setCursor({ id: rows[index].id, index });
  const isOpen = (child?: Child) => child?.isFolder && folders.has(child.key);
  const mark = (child: Child) =>
    onMark(
      markedIds.has(idOf(child)) ? marked.filter((each) => idOf(each) !== idOf(child)) : [...marked, child],
    );

  function activate({ child, parent }: Row) {
    if (!child) void more(parent);
    else if (!child.isFolder) go({ key: escaped(child.key) });
    else if (isOpen(child)) close(child.key);
    else void open(child.key);
  }

  function onKeyDown(event: KeyboardEvent) {
    const row = rows[active];
    if (!row) return;
    const parentId = idOf({ key: row.parent, isFolder: true });
    const action = {
      ArrowDown: () => moveTo(active + 1),
      ArrowUp: () => moveTo(active - 1),
      Home: () => moveTo(0),
      End: () => moveTo(rows.length - 1),
      ArrowRight: () => (isOpen(row.child) ? moveTo(active + 1) : activate(row)),
      ArrowLeft: () =>
        isOpen(row.child) ? activate(row) : moveTo(rows.findIndex(({ id }) => id === parentId)),
      Enter: () => activate(row),
      " ": () => row.child && mark(row.child),
    }[event.key];
    if (!action || event.altKey) return;
    event.preventDefault();
    action();
  }

  if (!rows.length)
    return error ? <Problem error={error} /> : <p class="quiet">{t("There are no keys here.")}</p>;
  return (
    <>
      <Problem error={error} />
      <div
        ref={element}
        role="tree"
        tabIndex={0}
        aria-label={t("Keys")}
        aria-activedescendant={`row-${active}`}
        onKeyDown={onKeyDown}
      >
        {rows.map((row, index) => {
          const { child, parent, level } = row;
          return (
            <div
              key={row.id}
              id={`row-${index}`}
              role="treeitem"
              class={index === active ? "active" : ""}
              style={{ paddingLeft: `${Math.min(level - 1, 12) * 14}px` }}
              aria-level={level}
              aria-expanded={child?.isFolder ? isOpen(child) : undefined}
              aria-selected={child?.isFolder === false && child.key === chosen}
              aria-checked={child && markedIds.has(row.id)}
              onClick={(event) => {
                moveTo(index);
                if (child && (event.target as HTMLElement).matches(".mark")) mark(child);
                else activate(row);
              }}
            >
              {child ? (
                <>
                  <Literal of={(level > 1 && slice(child.key, parent.length)) || child.key} />
                  <span class="mark" title={t("Mark a key or a directory")} aria-hidden />
                </>
              ) : (
                <span class="quiet">
                  {folders.get(parent) ? t("Show more") : error ? t("Try again") : t("Loading…")}
                </span>
              )}
            </div>
          );
        })}
      </div>
    </>
  );
}
