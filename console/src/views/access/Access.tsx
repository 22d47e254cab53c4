/** The view of users, roles and permissions. A user without the role root sees only its own. */

import { useState } from "preact/hooks";
import { call } from "../../api/gateway";
import { identify, readRoles, user } from "../../api/identity";
import { unescaped } from "../../model/bytes";
import { contains, describe, grants, type Roles, ROOT, spanOf, type Verb } from "../../model/spans";
import { t } from "../../strings";
import { useLoad } from "../../ui/hooks";
import { Badge, Field, Section, Table, Wait } from "../../ui/parts";
import { changesOf, PERMISSIONS } from "./changes";

/** `users`: the roles of each. */
interface Accounts {
  users: Map<string, string[]>;
  roles: Roles;
}

async function readAccounts(): Promise<Accounts> {
  await identify(user().name);
  const { name, roles, isRoot } = user();
  if (!isRoot) return { users: new Map([[name, [...roles.keys()]]]), roles };
  const [{ users }, listed] = await Promise.all([call("UserList", {}), call("RoleList", {})]);
  const read = async (name: string) => [name, (await call("UserGet", { name })).roles] as const;
  return { users: new Map(await Promise.all(users.map(read))), roles: await readRoles(listed.roles) };
}

export function Access() {
  const accounts = useLoad(readAccounts, []);
  const change = changesOf(accounts.reload);
  const { name, isRoot } = user();
  const minus = (label: string, onClick: () => void) =>
    isRoot && (
      <button aria-label={label} title={label} onClick={onClick}>
        ×
      </button>
    );

  return (
    <Wait of={accounts}>
      {({ users, roles }) => (
        <>
          <p class={name ? "note good" : "note warn"}>
            {name ? t("Authentication is on.") : t("Authentication is off: every client may do everything.")}
            {isRoot && (
              <button onClick={name ? change.disable : change.enable}>
                {name ? t("Turn off") : t("Turn on")}
              </button>
            )}
          </p>
          <Question users={users} roles={roles} />
          <Section
            title={t("Users")}
            actions={isRoot && <button onClick={change.addUser}>{t("Add user")}</button>}
          >
            <Table
              label={t("All users")}
              heads={[t("User"), t("Roles"), t("Action")]}
              items={[...users]}
              keyOf={([name]) => name}
            >
              {([name, own]) => [
                name,
                <div class="bar">
                  {own.map((role) => (
                    <>
                      <Badge>{role}</Badge>
                      {minus(t("Revoke {what}", { what: role }), () => change.revokeRole(name, role))}
                    </>
                  ))}
                </div>,
                isRoot && (
                  <div class="bar">
                    <button
                      onClick={() =>
                        change.grantRole(
                          name,
                          [...new Set([...roles.keys(), ROOT])].filter((role) => !own.includes(role)),
                        )
                      }
                    >
                      {t("Grant role")}
                    </button>
                    <button onClick={() => change.setPassword(name)}>{t("Password")}</button>
                    <button onClick={() => change.deleteUser(name)}>{t("Delete")}</button>
                  </div>
                ),
              ]}
            </Table>
          </Section>
          <Section
            title={t("Roles")}
            actions={isRoot && <button onClick={change.addRole}>{t("Add role")}</button>}
          >
            <Table
              label={t("All roles")}
              heads={[t("Role"), t("Permissions"), t("Action")]}
              items={[...roles]}
              keyOf={([role]) => role}
            >
              {([role, permissions]) => [
                role,
                <div class="stack">
                  {role === ROOT && t("Everything")}
                  {permissions.map((permission) => (
                    <div class="bar">
                      <Badge tone={permission.permType === "READ" ? "plain" : "warn"}>
                        {t(PERMISSIONS[permission.permType])}
                      </Badge>
                      <bdi class="literal">{describe(spanOf(permission))}</bdi>
                      {minus(t("Revoke {what}", { what: describe(spanOf(permission)) }), () =>
                        change.revokePermission(role, permission),
                      )}
                    </div>
                  ))}
                </div>,
                isRoot && (
                  <div class="bar">
                    {role !== ROOT && (
                      <button onClick={() => change.grantPermission(role)}>{t("Grant permission")}</button>
                    )}
                    <button onClick={() => change.deleteRole(role)}>{t("Delete")}</button>
                  </div>
                ),
              ]}
            </Table>
          </Section>
        </>
      )}
    </Wait>
  );
}

function Question({ users, roles }: Accounts) {
  const [chosen, setChosen] = useState("");
  const [key, setKey] = useState("");
  const name = users.has(chosen) ? chosen : ([...users.keys()][0] ?? "");
  const own: Roles = new Map(users.get(name)?.map((role) => [role, roles.get(role) ?? []]));

  function answer(verb: Verb) {
    const grant = grants(own, verb).find(({ span }) => contains(span, unescaped(key)));
    const reason = grant
      ? t("yes, role {role} grants {keys}", {
          role: grant.role,
          keys: grant.role === ROOT ? t("Everything") : describe(grant.span),
        })
      : t("no, none of the user's roles grants it");
    return (
      <p class={grant ? "note good" : "note bad"}>
        {t(PERMISSIONS[verb])}: {reason}
      </p>
    );
  }

  return (
    <Section title={t("What may this user do with this key?")}>
      <div class="bar">
        <Field label={t("User")}>
          <select value={name} onChange={(event) => setChosen(event.currentTarget.value)}>
            {[...users.keys()].map((each) => (
              <option value={each}>{each}</option>
            ))}
          </select>
        </Field>
        <Field label={t("Key")}>
          <input
            id="search"
            spellcheck={false}
            value={key}
            onInput={(event) => setKey(event.currentTarget.value)}
          />
        </Field>
      </div>
      <div class="bar" aria-live="polite">
        {key && name && [answer("READ"), answer("WRITE")]}
      </div>
    </Section>
  );
}
