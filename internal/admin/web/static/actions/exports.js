// The actions on exports and their clients.

import { html } from "../base/lib.js";
import { invalidField, op, schemas, usePoll } from "../base/api.js";
import { noFlag, pairsText, withByteUnit } from "../base/fields.js";
import { count, list, time } from "../base/format.js";
import { networks } from "../base/known.js";
import { href } from "../base/route.js";
import { Command, Name } from "../parts/parts.js";
import { editing, inExport, inVolume, modifying, removing } from "./edit.js";

export const clientText = ({ match = "CLIENT", options }) => (options?.length ? `${match}:${options.join()}` : match);

const newClient = { options: ["rw"] };
export const newExport = { clients: [newClient] };

const rateFields = {
  ops: { label: "Requests per second" },
  bytes: { label: "Bytes per second", example: "50MiB" },
  burst: { example: "1s" },
};

export const pathField = { example: "/data", complete: (path) => (path.startsWith("/") ? path : `/${path}`) };

const clientField = {
  label: "Client",
  suggestions: networks,
  get example() {
    return networks[0] ?? "10.0.0.0/24";
  },
};

const commonOptions = ["rw", "ro", "rw, no_root_squash", "rw, all_squash"];

export const exportFields = {
  path: { ...noFlag, ...pathField },
  clients: {
    hint: "A client is an address, a network, a host name or *. Options are as in exports(5), such as rw or ro.",
    noun: "client",
    newRow: newClient,
    fields: { match: clientField, options: { suggestions: commonOptions } },
    flags: (clients = []) => clients.map((client) => ["--client", clientText(client)]),
  },
  uid: { label: "Owner (UID)", default: "0", owner: "user", hint: "For a new directory: a user's ID or name." },
  gid: { label: "Group (GID)", default: "0", owner: "group" },
  mode: {
    hint: "Root is mapped to an unprivileged user by default, so choose an owner, or the mode 1777.",
    suggestions: ["0755", "0775", "1777"],
  },
  refer: { label: "Send clients elsewhere" },
  snapshots: {
    label: "Snapshots to keep",
    hint:
      "Older ones are deleted. With an empty field, no more are taken, and the existing ones stay. " +
      "A lock keeps even administrators from deleting them early.",
    fields: { frequent: { label: "Every 15 minutes" }, locked_until: { type: "date" } },
  },
  limit: { label: "Rate limit", hint: "Requests that exceed it are delayed.", fields: rateFields },
  audit: {
    label: "Audit log",
    hint: "The log tells you later which user has removed a file.",
    options: [
      ["", "Off"],
      ["changes", "Changes and refusals"],
      ["opens", "Opens as well"],
    ],
  },
};

export const mountAdvice = (mount) => mount && ["on a client, run this as root:", html`<${Command} text=${mount} />`];

/** lockCosts spells out how long a lock lasts, because a mistyped year cannot be corrected. */
export function lockCosts(until, forbidden) {
  const days = count(Math.ceil((Date.parse(until) - Date.now()) / 864e5), "day");
  return (
    `a lock cannot be undone. For ${days}, until ${time(until)}, you can neither ${forbidden}, the export's ` +
    "data or the volume. Changes to the nodes, and to what they hold and run, can then need a shell on a node"
  );
}

/** lockWarning is the warning of a form that has a snapshot schedule. */
export const lockWarning = ({ snapshots }, before) =>
  snapshots?.locked_until > (before.snapshots?.locked_until ?? "") &&
  lockCosts(snapshots.locked_until, "shorten the schedule, nor delete its snapshots");

/** unwritableWarning warns of a new export that belongs to root, and also squashes root. */
export function unwritableWarning({ uid, mode, refer, clients = [] } = {}) {
  const has = (option) => clients.some((client) => client.options?.includes(option));
  const belongsToRoot = !uid && !mode && !refer;
  if (!belongsToRoot || !has("rw") || has("no_root_squash")) return undefined;
  return "no client will be able to write to a new directory. Choose an owner, or the mode 1777";
}

/** volumeField lets the user choose one of the given volumes. */
export const volumeField = (volumes) => ({ ...noFlag, options: volumes.map(({ name }) => [name, name]) });

function sendNewExport({ volume, ...added }, { dryRun }) {
  if (dryRun) return op.UpdateExport.of(volume).call({ export: added, new: true, dry_run: true });
  return op.AddExport.of(volume).call(added);
}

/** ShutOut names the clients of an enclosing export that a new one lacks, and offers to add them. */
function ShutOut({ values: { volume, path, clients = [] }, change }) {
  const matches = clients.map(({ match }) => match);
  const url = path && op.OuterExport.of(volume).url({ path, client: matches });
  const { data: outer, error } = usePoll(url, { every: 0, keep: true });

  // The answer may be that for the form as it was a moment ago.
  const others = (url && !error && outer?.shut_out?.filter(({ match }) => !matches.includes(match))) || [];
  const text =
    `${path} lies in ${outer?.path}, and only its own client list applies there. ` +
    `These clients of ${outer?.path} will have no access to it: ${list(others.map(clientText), 10)}.`;
  const add = () => change({ clients: [...clients, ...others] });
  const note = html`
    <p class="note warn"><span><${Name} text=${text} /></span></p>
    <p><button type="button" onClick=${add}>Add these clients</button></p>
  `;
  return html`<div class="stack" aria-live="polite">${others.length > 0 && note}</div>`;
}

const partOfText = (change) =>
  change?.part_of && `its files stay in the snapshots, backups and quota of ${change.part_of}`;

export const addExport = (volumes) => ({
  operation: op.AddExport,
  label: "Add an export",
  title: "Add an export",
  manual: "guide/manage-volumes#export-a-directory",
  confirm: "Export",
  effect: (_values, _before, plan) => [
    "the listed clients can mount this directory and everything below it. It is created if necessary",
    partOfText(plan),
  ],
  notice: ShutOut,
  warning: (values, before, plan) => [
    lockWarning(values, before),
    !plan?.directory_exists && unwritableWarning(values),
  ],
  destroys: (values, before) => lockWarning(values, before) && values.path,
  subject: ({ path }) => path,
  schema: schemas.Export,
  layout: {
    first: ["volume", "path", "clients", "uid", "mode"],
    omit: ["claim"],
    fields: {
      ...exportFields,
      volume: volumeField(volumes),
      quota: { only: ["size"] },
      audit: {
        ...exportFields.audit,
        options: [["", "As in the export around it, or off"], ["none", "Off"], ...exportFields.audit.options.slice(1)],
      },
    },
  },
  initial: newExport,
  preview: true,
  command: ({ volume, path }) => ["export", "add", volume, path],
  send: sendNewExport,
  result: (change, { volume, path }) => [
    `volume ${volume} exports ${path}`,
    partOfText(change),
    mountAdvice(change.mount),
  ],
});

export const editExport = (volume, path) => ({
  ...editing(inExport(volume, path)),
  label: "Edit",
  about: path,
  subject: path,
  title: `Edit the export ${path} in ${volume}`,
  manual: "guide/manage-volumes#choose-who-may-mount-an-export",
  effect: "the change applies immediately, even to existing mounts",
  schema: schemas.Export,
  layout: {
    first: ["clients", "audit"],
    omit: ["path", "claim", "quota", "snapshots", "uid", "gid", "mode"],
    fields: exportFields,
  },
  command: ["export", "set", volume, path],
});

export const removeExport = (volume, path) => ({
  operation: op.DeleteExport.of(volume),
  label: "Remove",
  about: path,
  title: `Remove the export ${path} in ${volume}`,
  manual: "guide/manage-volumes#remove-an-export-or-a-volume",
  effect: ({ delete_data }) => [
    "clients that have mounted it get errors immediately",
    !delete_data && "its files stay in the volume, and return if you export the path again",
  ],
  warning: ({ delete_data }) => delete_data && `all files and snapshots in ${path} are deleted. This cannot be undone`,
  destroys: path,
  fixed: { path },
  layout: { fields: { delete_data: { label: "Also delete its files and snapshots", hint: "" } } },
  command: ["export", "remove", volume, path],
  result: () => `volume ${volume} no longer exports ${path}`,
  leadsTo: href(["volumes", volume, "exports"]),
});

/** limitIn returns the part of a quota that applies to an owner, and creates it if necessary. */
function limitIn(quota, kind, id) {
  if (!kind) return quota;
  if (id === undefined) return (quota[`each_${kind}`] ??= {});

  const entries = (quota[`${kind}s`] ??= []);
  if (!entries.some((entry) => entry.id === id)) {
    // A new entry starts from the limit for each owner, from which root is exempt.
    entries.push({ ...(id !== 0 && quota[`each_${kind}`]), id });
  }
  return entries.find((entry) => entry.id === id);
}

function changeQuota(settings, { kind, [kind]: id, size, files }) {
  if (!size && !files) throw invalidField("size", "enter a size or a number of files");
  if (parseFloat(size) === 0) throw invalidField("size", "a limit of zero is not allowed; for no limit, enter none");
  if (files && !/^([1-9]\d*|none)$/.test(files)) throw invalidField("files", "enter a positive number, or none");

  settings.quota ??= {};
  const limit = limitIn(settings.quota, kind, id);
  if (size) limit.size = size === "none" ? 0 : size;
  if (files) limit.files = files === "none" ? 0 : Number(files);
}

const quotaOwner = (owner, label) => ({
  ...noFlag,
  kind: "number",
  owner,
  label,
  hint: "A name or an ID. Empty means each that has no quota of its own.",
  when: ({ kind }) => kind === owner,
});

export const setQuota = (volume, path, owner) => ({
  ...modifying(inExport(volume, path), changeQuota),
  label: "Set a quota",
  about: owner ? `for ${owner.kind} ${owner.id}` : `in ${path}`,
  title: `Set a quota in ${path}`,
  manual: "guide/manage-volumes#set-quotas",
  effect: "at the limit, writes fail. An empty field leaves that limit as it is, and the word none removes it",
  initial: owner && { kind: owner.kind, [owner.kind]: owner.id },
  layout: {
    only: ["kind", "user", "group", "size", "files"],
    fields: {
      kind: {
        ...noFlag,
        label: "Applies to",
        options: [
          ["", "The whole export"],
          ["user", "A user"],
          ["group", "A Unix group"],
        ],
      },
      user: quotaOwner("user", "User"),
      group: quotaOwner("group", "Unix group"),
      size: { example: "50GiB", complete: withByteUnit },
      files: { label: "Number of files" },
    },
  },
  command: ({ kind, [kind]: id = "default" }) => ["quota", "set", volume, path, kind && [`--${kind}`, String(id)]],
});

/** limitClient adds a limit, or edits the given one. */
export function limitClient(volume, limit) {
  function modify(settings, { match = limit.match, ...rates }) {
    const others = (settings.client_limits ?? []).filter((other) => other.match !== match);
    settings.client_limits = [...others, { match, ...rates }];
  }

  const fields = {
    match: {
      ...noFlag,
      label: "Address or network",
      hint: "Each address of a network gets the whole limit.",
      suggestions: networks,
    },
    ...Object.fromEntries(Object.entries(rateFields).map(([key, field]) => [key, { ...field, ...noFlag }])),
  };
  return {
    ...modifying(inVolume(volume), modify),
    label: limit ? "Edit" : "Limit a client",
    about: limit?.match,
    title: `Limit ${limit?.match ?? "a client"} in ${volume}`,
    manual: "how-to/share-a-cluster#limit-a-client",
    effect: "requests that exceed the limit are delayed. Empty rates exempt a client from the limit of its network",
    schema: schemas.ClientLimit,
    initial: limit,
    layout: { omit: limit ? ["match"] : [], fields },
    command: ({ match = limit.match, ...rates }) => ["clients", "limit", volume, match, pairsText(rates) || "exempt"],
  };
}

export const removeClientLimit = (volume, { match }) => ({
  ...removing(inVolume(volume), "client_limits", "match", match),
  about: match,
  title: `Remove the limit of ${match}`,
  manual: "how-to/share-a-cluster#remove-a-limit",
  effect: "the limits of the exports, and of any network around it, still apply",
  destroys: false,
  command: ["clients", "limit", volume, match, "none"],
});

export function releaseClient(volume, client) {
  const state = `${count(client.opens, "open file")} and ${count(client.locks, "lock")}`;
  return {
    operation: op.Release.of(volume),
    label: "Release",
    about: client.address,
    title: "Release a client",
    manual: "guide/mount#find-and-release-locks",
    effect: html`<p>Client <${Name} text=${client.owner} /> at ${client.address} loses its ${state} in ${volume}.</p>`,
    warning:
      "do this only if the machine is permanently gone. If it is still running, its programs lose their locks " +
      "without warning and may overwrite other clients' data",
    destroys: client.address || client.id,
    fixed: { client: client.id },
    command: ["clients", "release", volume, client.id],
    result: (released) => `released ${count(released.length, "client")} at ${client.address}`,
  };
}
