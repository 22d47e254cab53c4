/** The dialogs that change users, roles and permissions. */

import type { ComponentChildren } from "preact";
import { call, mustSignIn } from "../../api/gateway";
import type { Permission } from "../../api/generated";
import { unescaped } from "../../model/bytes";
import { below, describe, rangeOf, ROOT, single, spanOf } from "../../model/spans";
import { t } from "../../strings";
import { ask, type DialogProps } from "../../ui/dialogs";
import { Field } from "../../ui/parts";

export const PERMISSIONS = { READ: "read", WRITE: "write", READWRITE: "read and write" } as const;

type Run = NonNullable<DialogProps["run"]>;

const nameField = () => (
  <Field label={t("Name")}>
    <input name="name" required autocomplete="off" />
  </Field>
);

const passwordField = (label: string, required: boolean) => (
  <Field label={label}>
    <input name="password" type="password" required={required} autocomplete="new-password" />
  </Field>
);

const permissionFields = () => (
  <>
    <Field label={t("Permission")}>
      <select name="kind">
        {Object.entries(PERMISSIONS).map(([kind, text]) => (
          <option value={kind}>{t(text)}</option>
        ))}
      </select>
    </Field>
    <Field label={t("Key")}>
      <input name="key" required spellcheck={false} placeholder="/app/" />
    </Field>
    <label>
      <input name="prefix" type="checkbox" defaultChecked /> {t("All keys with this prefix")}
    </label>
  </>
);

/** `onDone` is called after each change. */
export function changesOf(onDone: () => void) {
  const form = (title: string, children: ComponentChildren, run: Run) =>
    ask({ title, children, action: t("Save"), run: (field) => run(field).then(onDone) });
  const confirm = (title: string, action: string, run: Run) =>
    ask({
      title,
      action,
      isDangerous: true,
      children: <p>{t("It takes effect at once, for all clients.")}</p>,
      run: (field) => run(field).then(onDone),
    });

  return {
    addUser: () =>
      form(
        t("Add user"),
        [nameField(), passwordField(t("Password; empty: only by certificate"), false)],
        (field) =>
          call("UserAdd", {
            name: field("name"),
            password: field("password"),
            options: { no_password: !field("password") },
          }),
      ),
    setPassword: (name: string) =>
      form(t("New password of {name}", { name }), passwordField(t("Password"), true), (field) =>
        call("UserChangePassword", { name, password: field("password") }),
      ),
    deleteUser: (name: string) =>
      confirm(t("Delete {name}?", { name }), t("Delete"), () => call("UserDelete", { name })),
    grantRole: (user: string, roles: string[]) =>
      form(
        t("Grant role"),
        <Field label={t("Role")}>
          <select name="role" required>
            {roles.map((role) => (
              <option value={role}>{role}</option>
            ))}
          </select>
        </Field>,
        (field) => call("UserGrantRole", { user, role: field("role") }),
      ),
    revokeRole: (name: string, role: string) =>
      confirm(t("Revoke {what} from {name}?", { what: role, name }), t("Revoke"), () =>
        call("UserRevokeRole", { name, role }),
      ),
    addRole: () => form(t("Add role"), nameField(), (field) => call("RoleAdd", { name: field("name") })),
    deleteRole: (role: string) =>
      confirm(t("Delete {name}?", { name: role }), t("Delete"), () => call("RoleDelete", { role })),
    grantPermission: (name: string) =>
      form(t("Grant permission"), permissionFields(), (field) => {
        const span = (field("prefix") ? below : single)(unescaped(field("key")));
        return call("RoleGrantPermission", {
          name,
          perm: { ...rangeOf(span), permType: field("kind") as Permission["permType"] },
        });
      }),
    revokePermission: (role: string, { key, range_end }: Permission) =>
      confirm(
        t("Revoke {what} from {name}?", { what: describe(spanOf({ key, range_end })), name: role }),
        t("Revoke"),
        () => call("RoleRevokePermission", { role, key, range_end }),
      ),
    enable: () =>
      ask({
        title: t("Turn authentication on?"),
        action: t("Turn on"),
        isDangerous: true,
        children: (
          <p>
            {t(
              "It needs the user {root} with the role {root}. Clients without a user are refused from then on.",
              { root: ROOT },
            )}
          </p>
        ),
        run: () => call("AuthEnable", {}).then(() => (mustSignIn.value = true)),
      }),
    disable: () =>
      confirm(t("Turn authentication off?"), t("Turn off"), () =>
        call("AuthDisable", {}).then(() => location.reload()),
      ),
  };
}
