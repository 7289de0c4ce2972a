// The actions on snapshots, and the restore of a file.

import { html } from "../base/lib.js";
import { op, schemas } from "../base/api.js";
import { noFlag } from "../base/fields.js";
import { bytes, count, list, time } from "../base/format.js";
import { Name } from "../parts/parts.js";
import { editing, inExport } from "./edit.js";
import { exportFields, lockCosts, lockWarning, mountAdvice } from "./exports.js";

const commonSchedule = { hourly: 24, daily: 7, weekly: 4 };

/** editingSchedule proposes the common schedule for an export that has none. */
function editingSchedule(volume, path) {
  const edit = editing(inExport(volume, path));
  async function load() {
    const { initial } = await edit.load();
    return { initial, advised: !initial.snapshots && { snapshots: commonSchedule } };
  }
  return { ...edit, load };
}

export const scheduleSnapshots = (volume, path) => ({
  ...editingSchedule(volume, path),
  label: "Schedule snapshots",
  about: `of ${path}`,
  subject: path,
  title: `Schedule snapshots of ${path} in ${volume}`,
  manual: "guide/use-snapshots#take-snapshots-on-a-schedule",
  effect:
    "clients do not pause, and find the snapshots in the hidden directory `.snapshot`. A snapshot needs space only " +
    "as files change",
  warning: lockWarning,
  destroys: (values, before) => lockWarning(values, before) && path,
  schema: schemas.Export,
  layout: { only: ["snapshots", "audit"], fields: exportFields },
  command: ["export", "set", volume, path],
});

/** takeSnapshot takes one of all exports if there is no path. */
export const takeSnapshot = (volume, path) => ({
  operation: op.CreateSnapshot.of(volume),
  label: "Take a snapshot",
  about: `of ${path ?? "all exports"}`,
  title: `Take a snapshot of ${path ?? "all exports"} in ${volume}`,
  manual: "guide/use-snapshots#take-a-snapshot",
  confirm: "Take it",
  effect: "this copies nothing, and clients do not pause. The snapshot needs space only as files change afterward",
  fixed: { path },
  layout: { omit: ["for_clone", "locked_until"], fields: { name: { ...noFlag, example: "before-upgrade" } } },
  command: ({ name }) => ["snapshot", "add", volume, path, name],
  result: ([{ name }]) =>
    `the snapshot was taken. Clients find it as \`.snapshot/${name}\` unless they have \`no_snapdir\``,
});

export const deleteSnapshot = (volume, { path, name, owner, unique_bytes, cumulative_bytes }) => ({
  operation: op.DeleteSnapshots.of(volume),
  label: "Delete",
  about: name,
  title: `Delete snapshot ${name}`,
  manual: "guide/use-snapshots#delete-snapshots",
  effect: ({ older }) => [
    `the current files stay as they are. This frees up to ${bytes(older ? cumulative_bytes : unique_bytes)}`,
    owner && `the snapshot is managed by ${owner}`,
  ],
  warning: "this cannot be undone",
  destroys: name,
  fixed: { path, name },
  layout: { fields: { older: { label: "Also delete all older snapshots of this export", hint: "" } } },
  command: ["snapshot", "remove", volume, path, name],
  result: (deleted) => `deleted ${count(deleted.length, "snapshot")}, whose space is being reclaimed`,
});

export const rollBack = (volume, { path, name }) => ({
  operation: op.Rollback.of(volume),
  label: "Roll back",
  about: `to ${name}`,
  title: `Roll ${path} back to ${name}`,
  manual: "guide/use-snapshots#roll-an-export-back",
  effect: "all files return to the state of the snapshot, while clients wait. The current state is kept as a snapshot",
  warning: "stop the programs that use the export first. Their open files and directories become stale",
  destroys: path,
  fixed: { path, name },
  command: ["snapshot", "rollback", volume, path, name],
  result: ({ undo }) => `${path} was rolled back. Snapshot ${undo} has the previous state`,
});

export const cloneSnapshot = (volume, { path, name }) => ({
  operation: op.Clone.of(volume),
  label: "Clone",
  about: name,
  title: `Clone snapshot ${name}`,
  manual: "how-to/clone-an-export#create-a-clone",
  effect: `this creates a writable export that shares the snapshot's data, for the same clients as ${path}`,
  fixed: { path, name },
  layout: {
    omit: ["clients", "quota", "limit", "audit", "claim"],
    fields: { to: { ...noFlag, label: "Path of the clone", example: "/test", required: true } },
  },
  command: ({ to = "NEW-PATH" }) => ["snapshot", "clone", volume, path, name, to],
  result: (change, { to }) => [`volume ${volume} exports ${to}`, mountAdvice(change.mount)],
});

export const lockSnapshot = (volume, { path, name }) => ({
  operation: op.LockSnapshot.of(volume),
  label: "Lock",
  about: name,
  title: `Lock snapshot ${name}`,
  manual: "how-to/lock-snapshots#lock-a-snapshot",
  effect: "clients notice nothing. Not even a stolen administrator's login can delete a locked snapshot",
  warning: ({ until }) => until && lockCosts(until, "shorten it, nor delete the snapshot"),
  destroys: name,
  fixed: { path, name },
  layout: { fields: { until: { required: true } } },
  initial: { until: Date.now() + 30 * 864e5 },
  command: ["snapshot", "lock", volume, path, name],
  result: ([locked]) => [`snapshot ${name} cannot be deleted before ${time(locked.locked_until)}`, locked.warning],
});

/** sourceText names the snapshot or backup that has a version of a file. */
export const sourceText = ({ snapshot, job, backup }) =>
  snapshot ? `snapshot ${snapshot}` : `backup ${backup} of job ${job}`;

/** restoreProgress is the `progress` of an action that restores a path. */
export const restoreProgress = (volume, path) => ({
  url: op.Restores.of(volume).url(),
  text: (all) => all.find((restore) => restore.state === "running" && (!path || restore.path === path))?.progress,
});

export const cancelRestore = ({ volume, id, kind, path }) => ({
  operation: op.CancelRestore.of(volume),
  label: "Cancel",
  about: `restore ${id}`,
  title: `Cancel the restore of ${path}`,
  manual: "guide/restore-a-file#follow-or-cancel-a-restore",
  confirm: "Stop it",
  effect: "what it has restored so far stays. To finish it, start it again",
  warning: kind === "backup" && "an export that it is filling stays unavailable until then",
  fixed: { id },
  command: ["export", "file", "restores", volume, id, "--cancel"],
  result: ({ state }) => (state === "canceled" ? "the restore was canceled" : "the restore had already ended"),
});

/** restoreFile restores a file or a directory from a `snapshot`, or from a `backup` of a `job`. */
export function restoreFile(volume, path, { snapshot, job, backup }) {
  const source = { snapshot, job, backup };
  const name = path.split("/").at(-1);

  async function load() {
    const { current, export: root } = await op.FileVersions.of(volume).call({ path });
    const beside = ["beside", "Beside it, under a new name"];
    const intoDirectory = [
      ["missing", "In its place, but only the missing files"],
      ["changed", "In its place, but only missing and changed files"],
      ["replace", "In its place, and set aside changed and newer files"],
    ];
    const overFile = [["replace", "In its place, and set aside the current one"]];
    const inPlace = current?.kind === "directory" ? intoDirectory : overFile;
    const options = current ? [...(path === root ? [] : [beside]), ...inPlace] : [["", "Where it was"], beside];
    const hint = current
      ? "A current version exists. No choice deletes any of it."
      : "The name is free, so nothing is replaced.";
    const flags = (place) => (isSelection(place) ? `--only=${place}` : `--${place}`);
    return { layout: { only: ["place"], fields: { place: { label: "Put it", options, hint, flags } } } };
  }
  const isSelection = (place) => place === "missing" || place === "changed";
  const displaces = (place) => place === "replace" || place === "changed";
  const placement = (place) => (isSelection(place) ? { only: place } : place && { [place]: true });

  function result(restored) {
    if (!restored.complete) {
      const lost = list(restored.lost?.map((loss) => loss.path) ?? [path]);
      throw new Error(`the backup is damaged, so parts of ${lost} are missing. The rest is in ${restored.path}`);
    }
    if (restored.skipped) throw new Error(`${count(restored.skipped, "path")} could not be restored`);
    if (!restored.files && !restored.set_aside) return "it needs nothing from that version, so nothing was changed";

    const keptText = restored.kind === "directory" ? "The displaced files are in" : "What was there is now";
    const amount = `${count(restored.files, "file")}, ${bytes(restored.bytes)}`;
    return [
      html`<p>Restored <${Name} text=${restored.path} /> (${amount}).</p>`,
      restored.kept && html`<p>${keptText} <${Name} text=${restored.kept} />.</p>`,
      "a client may take up to a minute to notice. Listing the directory there ends the wait",
    ];
  }

  // A client may have chosen a name that cannot be typed.
  const nameToType = /^[!-~]([ -~]{0,60}[!-~])?$/.test(name) ? name : "replace";
  return {
    operation: op.RestoreFile,
    label: "Restore",
    about: `${name} from ${snapshot ?? backup}`,
    title: `Restore ${path}`,
    manual: "guide/restore-a-file#bring-the-file-back",
    effect: `this copies it from ${sourceText(source)}, with its owner, permissions and times. Clients keep working`,
    warning: ({ place }) =>
      displaces(place) && "programs that have a displaced file open keep using it under its new name",
    destroys: ({ place }) => displaces(place) && nameToType,
    command: [
      "export",
      "file",
      "restore",
      volume,
      path,
      snapshot ? ["--snapshot", snapshot] : ["--job", job, "--backup", backup],
    ],
    send: ({ place }) => op.RestoreFile.of(volume).call({ path, ...source, ...placement(place) }),
    progress: restoreProgress(volume, path),
    load,
    result,
  };
}
