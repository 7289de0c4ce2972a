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
  operation: op.UpdateExport,
  label: "Schedule snapshots",
  about: `of ${path}`,
  subject: path,
  title: `Schedule snapshots of ${path} in ${volume}`,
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
  confirm: "Take it",
  effect: "this copies nothing, and clients do not pause. The snapshot needs space only as files change afterward",
  fixed: { path },
  layout: { omit: ["for_clone", "locked_until"], fields: { name: { ...noFlag, example: "before-upgrade" } } },
  command: ({ name }) => ["snapshot", "create", volume, path, name],
  result: ([{ name }]) =>
    `the snapshot was taken. Clients find it as \`.snapshot/${name}\` unless they have \`no_snapdir\``,
});

export const deleteSnapshot = (volume, { path, name, owner, unique_bytes, cumulative_bytes }) => ({
  operation: op.DeleteSnapshots.of(volume),
  label: "Delete",
  about: name,
  title: `Delete snapshot ${name}`,
  effect: ({ older }) => [
    `the current files stay as they are. This frees up to ${bytes(older ? cumulative_bytes : unique_bytes)}`,
    owner && `the snapshot is managed by ${owner}`,
  ],
  warning: "this cannot be undone",
  destroys: name,
  fixed: { path, name },
  layout: { fields: { older: { label: "Also delete all older snapshots of this export", hint: "" } } },
  command: ["snapshot", "delete", volume, path, name],
  result: (deleted) => `deleted ${count(deleted.length, "snapshot")}, whose space is being reclaimed`,
});

export const rollBack = (volume, { path, name }) => ({
  operation: op.Rollback.of(volume),
  label: "Roll back",
  about: `to ${name}`,
  title: `Roll ${path} back to ${name}`,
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

/** restoreFile restores a file or a directory from a `snapshot`, or from a `backup` of a `job`. */
export function restoreFile(volume, path, { snapshot, job, backup }) {
  const source = { snapshot, job, backup };
  const name = path.split("/").at(-1);

  async function load() {
    const { current } = await op.FileVersions.of(volume).call({ path });
    const beside = ["beside", "Beside it, under a new name"];
    const options = current
      ? [beside, ["replace", "In its place, and rename the current one"]]
      : [["", "Where it was"], beside];
    const hint = current
      ? "A current version exists. Either choice keeps it."
      : "The name is free, so nothing is replaced.";
    return {
      layout: {
        only: ["place"],
        fields: { place: { label: "Put it", options, hint, flags: (place) => `--${place}` } },
      },
    };
  }
  function result(restored) {
    if (!restored.complete) {
      const lost = list(restored.lost?.map((loss) => loss.path) ?? [path]);
      throw new Error(`the backup is damaged, so parts of ${lost} are missing. The rest is in ${restored.path}`);
    }
    const amount = `${count(restored.files, "file")}, ${bytes(restored.bytes)}`;
    return [
      html`<p>Restored <${Name} text=${restored.path} /> (${amount}).</p>`,
      restored.kept && html`<p>What was there is now <${Name} text=${restored.kept} />.</p>`,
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
    effect: `this copies it from ${sourceText(source)}, with its owner, permissions and times. Clients keep working`,
    warning: ({ place }) =>
      place === "replace" && "programs that have the current one open keep using it under its new name",
    destroys: ({ place }) => place === "replace" && nameToType,
    command: [
      "export",
      "file",
      "restore",
      volume,
      path,
      snapshot ? ["--snapshot", snapshot] : ["--job", job, "--backup", backup],
    ],
    send: ({ place }) => op.RestoreFile.of(volume).call({ path, ...source, ...(place && { [place]: true }) }),
    load,
    result,
  };
}
