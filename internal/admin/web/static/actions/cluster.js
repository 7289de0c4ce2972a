// The actions on the cluster as a whole: notifications, users, secrets, maintenance and upgrades.

import { html } from "../base/lib.js";
import { changePassword, invalidField, op, schemas } from "../base/api.js";
import { noFlag } from "../base/fields.js";
import { count, list } from "../base/format.js";
import { Command } from "../parts/parts.js";
import { editing, inCluster, inItem, modifying, removing } from "./edit.js";

const ways = [
  ["mail", "Mail"],
  ["webhook", "Webhook, as for Slack or Mattermost"],
  ["command", "A program on the nodes"],
];

const withSubmissionPort = (server) => (server.includes(":") ? server : `${server}:587`);

/**
 * channelFields returns the layouts for a channel. `wayOf` gets the way of sending from the draft.
 */
function channelFields(wayOf, isNew) {
  const onlyFor = (way) => ({ required: true, when: (draft) => wayOf(draft) === way });
  const mail = {
    to: { hint: "", example: "ops@example.com" },
    from: { hint: "", example: "nfs@example.com" },
    server: { example: "smtp.example.com", hint: "Without a port, it is 587.", complete: withSubmissionPort },
    tls: {
      label: "Encryption",
      hint: "",
      options: [
        ["", "As is usual for the port"],
        ["starttls", "STARTTLS"],
        ["implicit", "TLS from the start"],
        ["none", "None"],
      ],
    },
    user: { hint: "Only if the mail server asks for a login." },
    password_file: { label: "The user's password", directory: "notify", when: ({ user }) => user },
  };
  const newURL = { onlyNew: true, flags: () => ["--webhook", "-"] };
  const url = { label: "Its address", directory: "notify", ...(isNew && newURL) };
  return {
    name: { ...noFlag, hint: "", example: "on-call" },
    severity: { label: "Least severity", hint: "With attention, all alerts are sent." },
    mail: { ...onlyFor("mail"), hint: "", fields: mail },
    webhook: { ...onlyFor("webhook"), hint: "The cluster stores the URL as a secret.", fields: { url_file: url } },
    command: onlyFor("command"),
  };
}

const channelEffect = "the cluster reports alerts, their ends and failovers there. Clients notice nothing";

function appendChannel(settings, { way: _chosen, ...channel }) {
  settings.notify = [...(settings.notify ?? []), channel];
}

export const addChannel = () => ({
  ...modifying(inCluster(), appendChannel),
  label: "Add a notification",
  title: "Add a notification",
  manual: "guide/monitor#get-notified-of-alerts",
  confirm: "Add",
  effect: channelEffect,
  schema: schemas.Channel,
  layout: {
    first: ["name", "way", "mail", "webhook", "command", "severity"],
    fields: { ...channelFields(({ way }) => way, true), way: { ...noFlag, label: "Send by", options: ways } },
  },
  command: ({ name }) => ["alert", "add", name],
  takesSecrets: ({ way }) => way === "webhook",
  result: (_change, { name }) => `alerts now go to ${name}. Send a test under Settings to see that they arrive`,
});

export const editChannel = (channel) => ({
  ...editing(inItem(inCluster(), "notify", "name", channel.name)),
  label: "Edit",
  about: channel.name,
  subject: channel.name,
  title: `Edit the notification ${channel.name}`,
  manual: "guide/monitor#get-notified-of-alerts",
  effect: channelEffect,
  schema: schemas.Channel,
  layout: { omit: ["name"], fields: channelFields(() => ways.find(([way]) => channel[way])[0]) },
});

export const removeChannel = ({ name }) => ({
  ...removing(inCluster(), "notify", "name", name),
  about: name,
  title: `Remove the notification ${name}`,
  manual: "guide/monitor#list-or-remove-channels",
  effect: "clients notice nothing",
  command: ["alert", "remove", name],
});

export const testChannel = (channel) => ({
  operation: op.TestAlerts,
  label: "Send a test",
  about: `to ${channel}`,
  title: `Send a test to ${channel}`,
  manual: "guide/monitor#test-the-channels",
  confirm: "Send",
  effect: "every data node sends a message, because any of them may have to report a failure",
  fixed: { channel },
  command: ["alert", "test", channel],
  result(deliveries) {
    const failures = deliveries.filter(({ error }) => error).map(({ node, error }) => `from node ${node}: ${error}`);
    if (failures.length > 0) throw new Error(`the test failed ${failures.join("; ")}`);
    return `sent ${count(deliveries.length, "message")}`;
  },
});

export const roles = {
  viewer: "sees the state, and changes nothing",
  restorer: "sees the state, and restores files",
  administrator: "changes all settings, but not the users",
  owner: "changes settings and users, and restores files",
  provisioner: "manages one volume's exports for Kubernetes",
};

const userFields = {
  name: { ...noFlag, required: true, hint: "" },
  role: { hint: "", options: Object.entries(roles).map(([role, meaning]) => [role, `${role}: ${meaning}`]) },
  volume: { required: true, when: ({ role }) => role === "provisioner" },
  token: {
    label: "It is a program, which gets an API token",
    hint: "Even a viewer's token can read the names of files.",
  },
  password: { ...noFlag, required: true, hint: "At least ten characters.", when: ({ token }) => !token },
  lifetime_ns: { example: "90d", hint: "Empty means that the token does not expire.", when: ({ token }) => token },
};

const userResult = ({ user, token }) => [
  `user ${user.name} has the role ${user.role}`,
  token && ["copy its token now, because it is not shown again:", html`<${Command} text=${token} />`],
];

export const addUser = () => ({
  operation: op.AddUser,
  label: "Add a user",
  title: "Add a user",
  manual: "guide/use-the-web-page#add-users",
  confirm: "Add",
  effect: "the user can log in to this page on any data node. This has nothing to do with the users of NFS clients",
  layout: { first: Object.keys(userFields), omit: ["chosen_token"], fields: userFields },
  command: ({ name = "NAME" }) => ["user", "add", name],
  result: userResult,
});

const grantsRemain = ({ role }) =>
  role === "owner" && "the users, certificates and join tokens that this owner has created stay valid";

export const changeRole = (user) => ({
  operation: op.SetUser.of(user.name),
  label: "Change the role",
  about: `of ${user.name}`,
  title: `Change the role of ${user.name}`,
  manual: "guide/use-the-web-page#change-or-remove-a-user",
  confirm: "Save",
  effect: ["the user's sessions end", grantsRemain(user)],
  warning: provisionerWarning(user),
  destroys: user.role === "provisioner" && user.name,
  layout: { only: ["role", "volume"], fields: userFields },
  initial: user,
  command: ["user", "set", user.name],
  result: userResult,
});

const provisionerWarning = ({ role }) =>
  role === "provisioner" && "pods that mount through this token lose their access";

export const changeCredential = (user) => ({
  operation: op.SetUser.of(user.name),
  label: user.token ? "Replace the token" : "Set a password",
  about: `of ${user.name}`,
  title: `Replace the ${user.token ? "token" : "password"} of ${user.name}`,
  manual: "guide/use-the-web-page#change-or-remove-a-user",
  confirm: "Replace",
  effect: "the old one stops working immediately",
  warning: provisionerWarning(user),
  destroys: user.token && user.name,
  fixed: { token: user.token },
  layout: {
    only: [user.token ? "lifetime_ns" : "password"],
    fields: { password: userFields.password, lifetime_ns: { ...userFields.lifetime_ns, when: undefined } },
  },
  command: ["user", "set", user.name, user.token ? "--token" : "--password"],
  result: (changed) => (changed.token ? userResult(changed) : `user ${user.name} has the new password`),
});

/** changeOwnPassword is for a session that a password has started. */
export function changeOwnPassword({ name }) {
  function send({ repeated, ...passwords }) {
    if (repeated !== passwords.password) throw invalidField("repeated", "this differs from the new password");
    return changePassword(name, passwords);
  }

  const password = { kind: "password", required: true };
  const fields = {
    old_password: { ...password, label: "Present password", attributes: { autocomplete: "current-password" } },
    password: { ...password, label: "New password", hint: "At least ten characters." },
    repeated: { ...password, label: "Repeat the new password" },
  };
  return {
    label: "Change password",
    title: `Change the password of ${name}`,
    manual: "guide/use-the-web-page#change-or-remove-a-user",
    confirm: "Change it",
    effect: "you stay logged in here. Your sessions in other browsers end",
    schema: { type: "object" },
    layout: { fields },
    command: false,
    send,
    result: () => "your password was changed",
  };
}

export const removeUser = (user) => ({
  operation: op.RemoveUser.of(user.name),
  label: "Remove",
  about: user.name,
  title: `Remove user ${user.name}`,
  manual: "guide/use-the-web-page#change-or-remove-a-user",
  effect: ["the user's login stops working immediately", grantsRemain(user)],
  warning: provisionerWarning(user),
  destroys: user.name,
  command: ["user", "remove", user.name],
  result: () => `user ${user.name} was removed`,
});

export const endSessions = () => ({
  operation: op.EndSessions,
  label: "Log out everyone",
  title: "End all sessions",
  manual: "how-to/administer-remotely#a-password-an-api-token-or-a-session",
  effect: "every browser must log in again, including yours. API tokens and NFS clients are not affected",
  command: ["web", "--end-sessions"],
  result: () => "all sessions have ended",
});

export function revokeCertificate({ serial, name }) {
  async function send(values, { dryRun }) {
    const { also } = await op.Revoke.of(serial).call({ ...values, dry_run: dryRun });
    return { effect: also && `what was created with it is revoked too: ${list(also, 30)}` };
  }
  return {
    operation: op.Revoke,
    label: "Revoke",
    about: name,
    title: `Revoke the certificate of ${name}`,
    manual: "how-to/administer-remotely#a-certificate",
    effect: "its bearer loses access within seconds. This cannot be undone",
    destroys: name,
    layout: { fields: { why: { label: "Reason" } } },
    preview: true,
    command: ["cert", "revoke", serial],
    send,
    result: () => `the certificate of ${name} is revoked`,
  };
}

export const removeSecret = ({ name, kind }) => ({
  operation: op.RemoveSecret.of(name),
  label: "Remove",
  about: name,
  title: `Remove the secret ${name}`,
  manual: "reference/secrets#replace-or-remove-a-secret",
  effect: "no setting uses it, so clients notice nothing",
  warning:
    kind === "backup-key" && "backups that were made with this key can then be opened only with your own copy of it",
  destroys: name,
  command: ["config", "secret", "remove", name],
  result: () => `the secret ${name} was removed`,
});

export const startMaintenance = () => ({
  operation: op.StartMaintenance,
  label: "Start maintenance",
  title: "Start maintenance",
  manual: "guide/maintain-a-cluster#pause-notifications",
  confirm: "Start",
  effect: [
    "clients notice nothing, and volumes still fail over",
    "no notifications are sent, damaged copies are not rebuilt, and nothing returns to its preferred node",
  ],
  layout: {
    first: ["for_ns", "why"],
    omit: ["until"],
    fields: { for_ns: { label: "Duration", required: true }, why: { label: "Reason" } },
  },
  initial: { for_ns: "1h" },
  command: ["node", "maintenance", "on"],
  async send({ for_ns, ...options }) {
    // The browser's clock may be wrong.
    const { time } = await op.Status.call({ brief: true, local: true });
    return op.StartMaintenance.call({ ...options, until: new Date(Date.parse(time) + for_ns / 1e6) });
  },
  result: () => "maintenance has started",
});

export const endMaintenance = () => ({
  operation: op.EndMaintenance,
  label: "End maintenance",
  title: "End maintenance",
  manual: "guide/maintain-a-cluster#pause-notifications",
  effect: "the cluster acts by itself again. If it moves a volume, its clients pause briefly",
  command: ["node", "maintenance", "off"],
  result: () => "maintenance has ended",
});

function timeZoneField() {
  const own = Intl.DateTimeFormat().resolvedOptions().timeZone;
  return {
    hint: `Snapshot schedules and backup jobs follow it. Your browser is in ${own}.`,
    suggestions: [...new Set([own, "UTC", ...Intl.supportedValuesOf("timeZone")])],
  };
}

export const editCluster = (status) => ({
  ...editing(inCluster()),
  label: "Edit settings",
  about: "of the cluster",
  subject: status.cluster,
  title: `Settings of cluster ${status.cluster}`,
  manual: "reference/configuration#the-cluster-file",
  effect: "clients stay mounted. The review warns of any change that can harm them",
  schema: schemas.Spec,
  layout: {
    omit: ["cluster", "nodes", "volumes", "groups", "notify"],
    first: ["time_zone"],
    fields: { time_zone: timeZoneField(), tick: { label: "Shortest interval between heartbeats" } },
  },
});

export const finalizeUpgrade = (status) => ({
  operation: op.FinalizeUpgrade,
  label: "Finalize",
  about: "the upgrade",
  title: "Finalize the upgrade",
  manual: "guide/maintain-a-cluster#finalize-the-upgrade",
  effect: "the features of the new release become available. Clients keep working",
  warning: "after this, no node can return to the previous release",
  destroys: status.cluster,
  command: ["node", "finalize-upgrade"],
  result: ({ cluster_version }) => `the upgrade is final: cluster version ${cluster_version}`,
});

/** dismiss hides some items of the checklist. */
export function dismiss(status, codes) {
  const earlier = status.checklist_dismissed ?? [];
  return {
    operation: op.SetChecklist,
    label: codes.length > 1 ? "Dismiss all" : "Dismiss",
    about: codes.length > 1 ? "" : codes[0],
    title: "Dismiss from the checklist",
    manual: "guide/monitor#see-what-is-missing",
    confirm: "Dismiss",
    effect: "this hides the reminder from all users, and changes nothing else. You can bring it back under Settings",
    fixed: { dismissed: [...earlier, ...codes] },
    command: ["doctor", "checklist", "--dismiss", codes.join()],
    result: () => "the reminder is hidden",
  };
}

export const restoreChecklist = () => ({
  operation: op.SetChecklist,
  label: "Show them again",
  title: "Show the whole checklist again",
  manual: "guide/monitor#see-what-is-missing",
  effect: "the overview lists everything that is missing",
  fixed: { dismissed: [] },
  command: ["doctor", "checklist", "--restore"],
  result: () => "no reminder is hidden",
});
