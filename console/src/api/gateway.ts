/** Calls of the JSON gateway, with the user's token. Token and password are only in this module's memory. */

import { Cell } from "../model/cell";
import { t } from "../strings";
import { decode, encode, type Sparse } from "./codec";
import { RPCS, type Rpcs } from "./generated";
import { checkLink, endpoint, send, untilLeft } from "./link";

/** Codes of gRPC. */
export const Code = {
  INVALID_ARGUMENT: 3,
  NOT_FOUND: 5,
  OUT_OF_RANGE: 11,
  UNAVAILABLE: 14,
  UNAUTHENTICATED: 16,
};

export class ApiError extends Error {
  constructor(
    message: string,
    readonly code = 0,
    readonly details: object = {},
  ) {
    super(message.replace(/^etcdserver: /, ""));
  }
}

export const hasCode = (error: unknown, code: number) => error instanceof ApiError && error.code === code;

/** True while the store asks for a user, and the page has no password that it accepts. */
export const mustSignIn = new Cell(false);

const NOTE = "Grpc-Metadata-etcd-py-note";
const LIMIT_MS = 30_000;
const FRESH_TOKEN_MS = 30_000;
/** They change nothing, so they are repeated at another member. */
const READS =
  /^(Range|Changes|Secrets|LeaseLeases|LeaseTimeToLive|MemberList|Status|AuthStatus|(User|Role)(Get|List))$/;
const STALE_TOKEN = /invalid auth token|revision of auth store is old|user name is empty/;

let credentials: { name: string; password: string } | undefined;
let token = "";
let signedInMs = 0;
let renewing: Promise<void> | undefined;

export const currentToken = () => token;

/** `member`: only this origin is asked. `signal` or `limitMs` replaces the usual time limit. `note`: why a change is made. */
export interface Options {
  member?: string;
  signal?: AbortSignal;
  limitMs?: number;
  note?: string;
}

export async function signIn(name: string, password: string): Promise<void> {
  const body = JSON.stringify({ name, password });
  const response = await attempt(RPCS.Authenticate[0], body, "", {});
  token = (await response.json()).token;
  credentials = { name, password };
  signedInMs = Date.now();
}

/** Tokens expire, and a member forgets them when it restarts. Like etcd's client, the page then signs in again. */
async function renew(): Promise<void> {
  try {
    if (credentials) return await signIn(credentials.name, credentials.password);
  } catch (error) {
    if (hasCode(error, Code.UNAVAILABLE)) throw error;
    credentials = undefined;
  }
  mustSignIn.value = true;
  throw new ApiError(t("Sign in to continue."), Code.UNAUTHENTICATED);
}

function noAnswer(member: string): never {
  throw new ApiError(t("{member} does not answer.", { member }), Code.UNAVAILABLE);
}

async function attempt(path: string, body: string, used: string, options: Options): Promise<Response> {
  const origin = options.member ?? endpoint.value;
  const limit = options.signal ?? AbortSignal.timeout(options.limitMs ?? LIMIT_MS);
  const signal = options.member ? limit : AbortSignal.any([limit, untilLeft()]);
  const headers = new Headers(used ? { Authorization: used } : {});
  // With some more characters than the server accepts, it says so; a huge header would close the connection.
  if (options.note) headers.set(NOTE, encodeURIComponent(options.note.slice(0, 1001).toWellFormed()));
  const response = await send(origin, path, { method: "POST", body, headers, signal }).catch(() =>
    noAnswer(origin),
  );
  if (response.ok) return response;
  const text = await response.text();
  if (!text.startsWith("{")) throw new ApiError(text.trim(), response.status === 404 ? Code.NOT_FOUND : 0);
  const failure = JSON.parse(text);
  const { message, code } = failure.message ? failure : failure.error;
  throw new ApiError(message, code, failure);
}

/** A successful response to a POST request. Throws ApiError. */
export async function post(path: string, request: unknown, options: Options = {}): Promise<Response> {
  const body = JSON.stringify(request);
  const used = token;
  try {
    return await attempt(path, body, used, options);
  } catch (error) {
    if (!(error instanceof ApiError && STALE_TOKEN.test(error.message))) throw error;
    // A member that is cut off learns no new token, and the cluster's view asks it again and again.
    const isFutile =
      (options.member ?? endpoint.value) !== endpoint.value && Date.now() < signedInMs + FRESH_TOKEN_MS;
    if (token === used && !isFutile) await (renewing ??= renew().finally(() => (renewing = undefined)));
    return attempt(path, body, token, options);
  }
}

/** Repeats a read at another member. A change is never sent twice: it is unknown whether it was made. */
export async function atAnyMember<T>(once: () => Promise<T>, isRead: boolean): Promise<T> {
  try {
    return await once();
  } catch (error) {
    if (!hasCode(error, Code.UNAVAILABLE)) throw error;
    const isConnected = checkLink();
    if (!isRead) {
      const doubt = t("It is unknown whether the request was carried out.");
      throw new ApiError(`${(error as Error).message} ${doubt}`, Code.UNAVAILABLE);
    }
    if (await isConnected) return once();
    throw error;
  }
}

/** Throws ApiError. */
export async function call<Name extends keyof Rpcs>(
  name: Name,
  request: Sparse<Rpcs[Name][0]>,
  options: Options = {},
): Promise<Rpcs[Name][1]> {
  const [path, requestType, responseType] = RPCS[name];
  const once = async () => {
    const response = await post(path, encode(requestType, request), options);
    const json = await response.json().catch(() => noAnswer(new URL(response.url).origin));
    return decode(responseType, json) as Rpcs[Name][1];
  };
  return options.member ? once() : atAnyMember(once, READS.test(name));
}

/** The responses of an RPC that streams them, one in each line. Throws ApiError. */
export async function* stream<Name extends keyof Rpcs>(
  name: Name,
  request: Sparse<Rpcs[Name][0]>,
  signal?: AbortSignal,
) {
  const [path, requestType, responseType] = RPCS[name];
  const response = await post(path, encode(requestType, request), { signal });
  const reader = (response.body as ReadableStream).pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (rest + chunk.value).split("\n");
    rest = lines.pop() ?? "";
    for (const { result, error } of lines.map((line) => JSON.parse(line))) {
      if (error) throw new ApiError(error.message, error.code);
      yield decode(responseType, result) as Rpcs[Name][1];
    }
  }
}
