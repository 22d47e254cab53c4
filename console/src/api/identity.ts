/** The user of the page, and the keys that it may read and write. */

import { EMPTY } from "../model/bytes";
import { Cell } from "../model/cell";
import { below, permitted, type Roles, ROOT, type Span } from "../model/spans";
import { call, mustSignIn, post } from "./gateway";
import { session } from "./link";

/** `name` is "" while authentication is disabled. */
export interface Identity {
  name: string;
  roles: Roles;
  isRoot: boolean;
  readable: Span[];
  writable: Span[];
}

const everything = [below(EMPTY)];
const ANYONE: Identity = {
  name: "",
  roles: new Map(),
  isRoot: true,
  readable: everything,
  writable: everything,
};

/** Undefined before the first sign-in. */
export const identity = new Cell<Identity | undefined>(undefined);

/** For the views, which are shown only when the user is known. */
export const user = () => identity.value as Identity;

export async function readRoles(names: string[]): Promise<Roles> {
  const read = async (role: string) =>
    [role, role === ROOT ? [] : (await call("RoleGet", { role })).perm] as const;
  return new Map(await Promise.all(names.map(read)));
}

/** Read the permissions of a user who has signed in, or read them again. */
export async function identify(name: string): Promise<void> {
  if (!name) return;
  const roles = await readRoles((await call("UserGet", { name })).roles);
  const [readable, writable] = [permitted(roles, "READ"), permitted(roles, "WRITE")];
  identity.value = { name, roles, isRoot: roles.has(ROOT), readable, writable };
}

/** Find out whether a user is needed, and whether the browser's certificate names one. */
export async function begin(): Promise<void> {
  const [page, status] = await Promise.all([post("/console/session", {}), call("AuthStatus", {})]);
  Object.assign(session, await page.json());
  if (!status.enabled) identity.value = ANYONE;
  // The name in a certificate need not be that of a user.
  else if (session.user) await identify(session.user).catch(() => (mustSignIn.value = true));
  else mustSignIn.value = true;
}
