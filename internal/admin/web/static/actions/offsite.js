// The actions on backups and mirrors.

import { html } from "../base/lib.js";
import { invalidField, op, schemas } from "../base/api.js";
import { noFlag } from "../base/fields.js";
import { bytes, count, list, time } from "../base/format.js";
import { Copy, Download } from "../parts/parts.js";
import { editing, inItem, inVolume, modifying, removing } from "./edit.js";
import { volumeField } from "./exports.js";
import { restoreProgress } from "./snapshots.js";

/**
 * addingTo returns the properties of an action that adds an item to a list of the chosen volume.
 */
function addingTo(listKey) {
  function modify(settings, { volume: _chosen, take_over, confirm, force, ...item }) {
    settings[listKey] = [...(settings[listKey] ?? []), item];
    return { take_over: take_over && item.name, confirm, force };
  }
  const send = (values, options) => modifying(inVolume(values.volume), modify).send(values, options);
  return { operation: op.Edit, preview: true, confirm: "Add", subject: ({ volume }) => volume, send };
}

const inS3 = ({ location }) => location.trim().startsWith("s3:");

const backupFields = {
  name: { ...noFlag, hint: "" },
  repository: {
    hint: "",
    omit: ["as_of"],
    fields: {
      location: { example: "s3://backups/main" },
      endpoint: { when: inS3 },
      region: { when: inS3 },
      credentials_file: { label: "Credentials", unset: "The machine's IAM role", when: inS3 },
      key_file: { label: "Encryption" },
    },
  },
  day_of_month: { hint: "For one backup a month, in the place of “Every”. A shorter month uses its last day." },
  keep: { label: "Backups to keep", hint: "The last ones, and the newest of so many days, weeks and months." },
};

/** sendingJob makes an action refuse two schedules itself, because the node would cite keys. */
function sendingJob(action) {
  function send(values, options) {
    const { every, day_of_month } = values;
    if (day_of_month && every && every !== schemas.BackupJob.properties.every["x-setting"].default) {
      throw invalidField("day_of_month", "a job runs either monthly or at an interval: empty this field or “Every”");
    }
    return action.send(values, options);
  }
  return { ...action, send };
}

const backupEffect = "each backup reads a snapshot, so clients do not pause. Only the first one sends all data";

export const addBackupJob = (volumes) => ({
  ...sendingJob(addingTo("backups")),
  label: "Add a backup job",
  title: "Add a backup job",
  manual: "guide/back-up-and-restore",
  effect: backupEffect,
  schema: schemas.BackupJob,
  layout: {
    first: ["volume", "name", "repository", "every", "day_of_month", "keep", "rate"],
    fields: {
      ...backupFields,
      volume: volumeField(volumes),
      confirm: {
        kind: "boolean",
        flag: "yes",
        label: "Let old backups expire",
        hint: "Accept that the job deletes the repository's existing backups by its own rules.",
      },
      force: { kind: "boolean", flag: "force", hint: "Skip the trial. The job fails until the cause is fixed." },
      take_over: {
        kind: "boolean",
        flag: "take-over",
        hint: "Continue the repository of another job, which then stops.",
      },
    },
  },
  initial: { name: "nightly" },
  destroys: ({ take_over, confirm, name }) => (take_over || confirm) && name,
  command: ({ volume, name }) => ["backup", "add", volume, name],
  result: (_change, { name }) => `job ${name} was added. The list of backup jobs shows its progress`,
});

export const editBackupJob = (volume, job) => ({
  ...sendingJob(editing(inItem(inVolume(volume), "backups", "name", job))),
  label: "Edit",
  about: job,
  subject: job,
  title: `Edit backup job ${job}`,
  manual: "how-to/manage-backups#change-or-remove-a-job",
  effect: [backupEffect, "to continue a repository that has other backups, add a new job instead"],
  schema: schemas.BackupJob,
  layout: { first: ["every", "day_of_month", "at", "keep", "rate"], omit: ["name"], fields: backupFields },
  command: ["backup", "set", volume, job],
});

export const removeBackupJob = (volume, job) => ({
  ...removing(inVolume(volume), "backups", "name", job),
  about: job,
  title: `Remove backup job ${job}`,
  manual: "how-to/manage-backups#change-or-remove-a-job",
  effect: "clients notice nothing. Keep the job's key for as long as you need its backups",
  command: ["backup", "remove", volume, job],
});

export const runBackup = (volume, job, full) => ({
  operation: op.RunBackup.of(volume),
  label: "Back up now",
  about: job && `with ${job}`,
  title: `Back up ${volume} now`,
  manual: "guide/back-up-and-restore#make-a-backup-now",
  effect: "the backup reads a snapshot, so clients do not pause",
  warning: (values) =>
    values.full &&
    "if the repository has lost backups, this accepts the loss: the job goes on without them, and the alert ends. " +
      "It brings back no lost or damaged backup. If the storage is only unmounted or can be restored, do that first",
  fixed: { job },
  initial: { full },
  layout: { fields: { full: { label: "Full, and accept any loss of earlier backups" } } },
  command: ["backup", "run", volume, job],
  result: ({ name, files, added_bytes }) =>
    `backup ${name} has ${count(files, "file")}, and added ${bytes(added_bytes)}`,
});

export const verifyBackups = (volume, job, backup) => ({
  operation: op.VerifyBackup.of(volume),
  label: "Verify",
  about: backup ?? job,
  title: backup ? `Verify backup ${backup}` : `Verify the backups of job ${job}`,
  manual: "guide/back-up-and-restore#verify-the-backups",
  effect: "this downloads and checks all of the data, for which a cloud may charge. Clients keep working",
  fixed: { job, backup },
  layout: { omit: ["repository"] },
  command: ["backup", "verify", volume, job, backup && ["--backup", backup]],
  result(verification) {
    if (!verification.intact) throw new Error(`the repository is damaged: ${list(verification.damage)}`);
    const backups = count(verification.backups?.length ?? 0, "backup");
    return `read ${bytes(verification.bytes)} in ${backups}, and found no damage`;
  },
});

export const restoreBackup = (volume, job, backup) => ({
  operation: op.RestoreBackup.of(volume),
  label: "Restore an export",
  about: `from ${backup}`,
  title: `Restore an export from backup ${backup}`,
  manual: "guide/back-up-and-restore#restore-an-export",
  confirm: "Restore",
  effect: "no file is replaced, and clients keep working. The clients of the destination can reach the restored files",
  fixed: { job, backup },
  layout: {
    omit: ["repository"],
    fields: {
      path: { required: true, hint: "An export or a directory of the backup." },
      to: { hint: "A new path or an empty export. Empty means the original path." },
    },
  },
  command: ["backup", "restore", volume, job, "--backup", backup],
  progress: restoreProgress(volume),
  result({ complete, lost, paths, unexported, missing }) {
    if (!complete) {
      throw new Error(
        `the backup is damaged. The restore lacks parts of ${list(lost?.map(({ path }) => path) ?? paths)}`,
      );
    }
    return [
      `restored ${list(paths)}`,
      unexported && `add an export for ${list(unexported)}, so that clients can mount it`,
      missing && `the backup does not have ${list(missing)}`,
    ];
  },
});

export const changeBackupKey = (volume, job) => ({
  operation: op.ChangeBackupKey.of(volume),
  label: "Change the key",
  about: `of ${job}`,
  title: `Change the key of backup job ${job}`,
  manual: "how-to/manage-backups#change-a-backups-key",
  effect: "the new key opens all backups, and no data is written again. Clients notice nothing",
  warning: [
    "a thief with the old key and access to the repository can still decrypt what was written before",
    "release 1.0 cannot read the repository afterward",
  ],
  destroys: job,
  keepsSecrets: true,
  fixed: { job },
  layout: { fields: { new_key_file: { label: "Encryption", required: true } } },
  command: ["backup", "change-key", volume, job],
  result: ({ location }) => `the repository ${location} has the new key`,
});

const mirrorLayout = {
  first: ["accept", "to", "certificate_file", "every", "rate"],
  fields: {
    accept: {
      label: "Accept changes from",
      hint: "The name of the certificate that you issued for the other cluster.",
    },
    to: { label: "Send changes to" },
    certificate_file: { label: "Certificate from the other cluster" },
  },
};

const mirrorEffect = "the writable side sends its changes at an interval, so its clients never wait for the other site";

export const addMirror = (volumes) => ({
  ...addingTo("mirrors"),
  label: "Add a mirror",
  title: "Add this cluster's side of a mirror",
  manual: "how-to/mirror-an-export#set-up-the-mirror",
  effect: mirrorEffect,
  schema: schemas.Mirror,
  layout: {
    first: ["volume", "export", ...mirrorLayout.first],
    fields: {
      ...mirrorLayout.fields,
      volume: volumeField(volumes),
      export: { ...noFlag, suggestions: volumes.flatMap((volume) => volume.exports ?? []).slice(0, 200) },
    },
  },
  command: (values) => ["mirror", "add", values.volume, values.export],
  result: () => 'this side was added. On the side that is to receive the changes, choose "Make read-only"',
});

export const editMirror = (volume, path) => ({
  ...editing(inItem(inVolume(volume), "mirrors", "export", path)),
  label: "Edit",
  about: `the mirror of ${path}`,
  subject: path,
  title: `Edit the mirror of ${path} in ${volume}`,
  manual: "how-to/mirror-an-export#change-or-remove-a-mirror",
  effect: mirrorEffect,
  schema: schemas.Mirror,
  layout: { ...mirrorLayout, omit: ["export"] },
  command: ["mirror", "set", volume, path],
});

export const removeMirror = (volume, path) => ({
  ...removing(inVolume(volume), "mirrors", "export", path),
  about: `the mirror of ${path}`,
  title: `Remove the mirror of ${path} in ${volume}`,
  manual: "how-to/mirror-an-export#change-or-remove-a-mirror",
  effect: "the files stay. A read-only side stays read-only, so make it writable first if clients are to write to it",
  command: ["mirror", "remove", volume, path],
});

const mirrorSteps = {
  sync: { label: "Send now", effect: "this sends the changes since the last transfer. Clients do not pause" },
  promote: {
    label: "Make writable",
    effect: "clients can then change the export, which has the content of the last complete transfer",
    warning: "unless the other side was made read-only first, its latest changes are missing here",
  },
  demote: {
    label: "Make read-only",
    effect: "writes to the export fail from now on",
    warning:
      "the other side's next transfer makes this export equal to it. Changes that were made only here are kept in " +
      'a snapshot whose name starts with "unsent-"',
  },
};

/** operateMirror returns the action for the step "sync", "promote" or "demote". */
export const operateMirror = (volume, path, step) => ({
  ...mirrorSteps[step],
  operation: op.Mirror.of(volume),
  about: path,
  title: `${mirrorSteps[step].label}: ${path} in ${volume}`,
  manual: "how-to/mirror-an-export#switch-sites-without-loss",
  destroys: step !== "sync" && path,
  fixed: { export: path, action: step },
  layout: step === "sync" ? { only: [] } : { first: [] },
  command: ["mirror", step, volume, path],
  result: ({ read_only, note }) => [
    step === "sync" ? "the changes were sent" : `${path} is ${read_only ? "read-only" : "writable"}`,
    note,
  ],
});

export const issueMirrorCertificate = () => ({
  operation: op.CreateCertificate,
  label: "Issue a certificate",
  title: "Issue a certificate for another cluster",
  manual: "how-to/mirror-an-export#1-exchange-certificates",
  confirm: "Issue",
  effect: "with it, the other cluster can do nothing but send changes to the mirrors here that accept its name",
  fixed: { mirror: true },
  layout: {
    omit: ["request", "read_only", "nfs"],
    fields: {
      name: { ...noFlag, label: "Name of the other cluster", required: true },
      lifetime_ns: { hint: "Empty means five years." },
    },
  },
  command: ({ name = "NAME" }) => ["cert", "add", name, "--mirror", "--out", `${name}.pem`],
  result: ({ bundle, expires }, { name }) => [
    `paste this into the mirror's form in the other cluster. It is not shown again, and expires on ${time(expires)}`,
    html`<textarea readonly rows="5" aria-label="The certificate" value=${bundle} />`,
    html`<div class="tools"><${Copy} text=${bundle} /><${Download} name="${name}.pem" text=${bundle} /></div>`,
  ],
});
