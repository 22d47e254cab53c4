/** A watch that continues at the next revision after each lost connection, also at another member. */

import { rangeOf, type Span } from "../model/spans";
import { t } from "../strings";
import { decode, encode } from "./codec";
import { ApiError, call, Code, currentToken, hasCode } from "./gateway";
import { type Event, RPCS, type WatchResponse } from "./generated";
import { endpoint } from "./link";

export class Compacted extends Error {
  constructor(readonly oldest: bigint) {
    super(t("The changes before revision {revision} have been compacted.", { revision: oldest }));
  }
}

export class Replaced extends Error {
  constructor() {
    super(t("The revision of the store has gone back: it was restored or replaced."));
  }
}

export interface Watcher {
  span: Span;
  from: bigint;
  onlyDeletions?: boolean;
  /** Whole revisions, in order. */
  onEvents(events: Event[]): void;
  /** All events up to the present have been delivered. */
  onSynced?(): void;
  /** The watch has ended. */
  onError(error: Error): void;
}

const RETRY_MS = 1000;
const PROGRESS_ID = -1n;

/** Returns the function that ends the watch. */
export function watch(watcher: Watcher): () => void {
  let next = watcher.from;
  let socket: WebSocket | undefined;
  let timer: ReturnType<typeof setTimeout> | undefined;
  let isEnded = false;
  // A member that is cut off may keep the socket open without sending anything.
  const unsubscribe = endpoint.subscribe(() => socket && retry());

  function close() {
    if (socket) socket.onopen = socket.onmessage = socket.onclose = null;
    socket?.close();
    socket = undefined;
    clearTimeout(timer);
  }

  function end() {
    isEnded = true;
    unsubscribe();
    close();
  }

  function fail(error: Error) {
    end();
    watcher.onError(error);
  }

  function retry() {
    close();
    timer = setTimeout(open, RETRY_MS);
  }

  function take(response: WatchResponse) {
    if (response.compact_revision) return fail(new Compacted(response.compact_revision));
    if (response.canceled) return fail(new ApiError(response.cancel_reason));
    if (response.created && watcher.onSynced) socket?.send(JSON.stringify({ progress_request: {} }));
    const last = response.events.at(-1);
    if (last) {
      next = last.kv.mod_revision + 1n;
      watcher.onEvents(response.events);
    } else if (response.watch_id === PROGRESS_ID) watcher.onSynced?.();
  }

  async function open() {
    try {
      // The read also renews the token, and finds another member if this one is lost.
      const { header } = await call("Range", { key: watcher.span.key, count_only: true });
      if (header.revision < next - 1n) throw new Replaced();
    } catch (error) {
      if (isEnded) return;
      const isTemporary = hasCode(error, Code.UNAVAILABLE) || hasCode(error, Code.UNAUTHENTICATED);
      return isTemporary ? retry() : fail(error as Error);
    }
    if (isEnded) return;
    const [path, requestType, responseType] = RPCS.Watch;
    const filters = watcher.onlyDeletions ? ["NOPUT"] : [];
    const request = { create_request: { ...rangeOf(watcher.span), start_revision: next, filters } };
    const token = currentToken();
    socket = new WebSocket(endpoint.value.replace("http", "ws") + path, token ? ["Bearer", token] : []);
    socket.onopen = () => socket?.send(JSON.stringify(encode(requestType, request)));
    socket.onclose = retry;
    socket.onmessage = ({ data }) => {
      const { result } = JSON.parse(data);
      if (result) take(decode(responseType, result) as WatchResponse);
    };
  }

  void open();
  return end;
}
