// Snapshot schedules, backups and mirrors, of all volumes or of one.

import { html, useContext } from "../base/lib.js";
import { op, usePoll } from "../base/api.js";
import { bytes, count, duration, list, time } from "../base/format.js";
import { href, useParameter, useRoute } from "../base/route.js";
import { Act, actionsColumn } from "../parts/dialog.js";
import { Badge, Cluster, ExportLink, Name, Polled, Prose, Section, useRights, useConfig } from "../parts/parts.js";
import { Search, Table, amountColumn } from "../parts/table.js";
import * as offsite from "../actions/offsite.js";
import { cancelRestore, sourceText, takeSnapshot } from "../actions/snapshots.js";
import { ExportTable, exportColumn, useExports, volumeColumn } from "./exports.js";
import { scheduleText, snapshotActions } from "./snapshots.js";

export function Schedules({ volume }) {
  const zone = useConfig().data?.spec.time_zone ?? "UTC";
  const hasNone = ({ snapshots, holder, mayShare }) => !snapshots && !holder && !mayShare;
  const schedule = (row) =>
    hasNone(row) ? html`<${Badge} word="no schedule" />` : html`<${Name} text=${scheduleText(row)} />`;
  const columns = [
    exportColumn,
    !volume && volumeColumn,
    { heading: "Keeps", cell: schedule, sort: scheduleText },
    actionsColumn((row) => row.path, snapshotActions),
  ];
  return html`
    <${ExportTable} title="Snapshot schedules" poll=${useExports(volume?.name)} columns=${columns}
      about="Snapshots undo mistakes. Open an export to see the ones that it has. Schedules follow ${zone}."
      tools=${volume && html`<${Act} label="Snapshot all" action=${takeSnapshot(volume.name)} />`} />
  `;
}

function stateOf({ state }) {
  if (!state) return "unknown";
  if (state.error) return "failed";
  if (state.age_ns > state.max_age_ns) return "late";
  if (state.progress) return "running";
  return state.newest ? "ok" : "waiting";
}

function stateCell(job) {
  const word = stateOf(job);
  const detail = job.state?.error ?? job.state?.progress;
  return html`
    <${Badge} word=${word} tone=${word === "waiting" ? "plain" : undefined} />
    ${detail && html`<small><${Prose} text=${detail} /></small>`}
  `;
}

const stateColumn = { heading: "State", cell: stateCell, sort: stateOf };

/**
 * useJobs returns the `volumes` in question, and a `poll` of their "backups" or "mirrors". Each has
 * its settings, its `volume`, and its `state` if the volume's leader has reported one.
 */
function useJobs(only, listKey, key) {
  const { status } = useContext(Cluster);
  const config = useConfig();
  const volumes = only ? [only] : (status.volumes ?? []);
  function jobsOf(volume) {
    const configured = config.data.spec.volumes?.find(({ name }) => name === volume.name)?.[listKey] ?? [];
    const stateFor = (job) => volume[listKey]?.find((state) => state[key] === job[key]);
    return configured.map((job) => ({ ...job, volume: volume.name, state: stateFor(job) }));
  }
  return { volumes, poll: { ...config, data: config.data && volumes.flatMap(jobsOf) } };
}

function restoreCell({ state, progress, error, file, backup }) {
  const tone = { done: "good", failed: "bad" }[state] ?? "plain";
  const result = file
    ? `${count(file.files, "file")} from ${sourceText(file)}`
    : backup && `from backup ${backup.name}`;
  return html`
    <${Badge} word=${state} tone=${tone} />
    <small><${Name} text=${progress ?? error ?? result ?? ""} /></small>
    ${file?.kept && html`<small>Displaced files: <${Name} text=${file.kept} /></small>`}
    ${file?.warnings?.map((warning) => html`<small><${Name} text=${warning} /></small>`)}
  `;
}

function RecentRestores({ volume }) {
  const may = useRights();
  const { data: rows = [] } = usePoll(op.Restores.of(volume).url(), { every: 3 });
  if (rows.length === 0) return null;

  const mayCancel = ({ state, kind }) => state === "running" && (kind === "file" || may(op.RestoreBackup));
  const columns = [
    { heading: "Path", cell: ({ path }) => html`<${Name} text=${path} />` },
    { heading: "Started", cell: ({ started, by }) => html`${time(started)}<small><${Name} text=${by} /></small>` },
    { heading: "State", cell: restoreCell },
    actionsColumn(
      ({ id }) => `restore ${id}`,
      (restore) => [mayCancel(restore) && cancelRestore(restore)],
    ),
  ];
  return html`
    <${Section} title="Restores in ${volume}">
      <${Table} label="List of restores in ${volume}" columns=${columns} rows=${rows} id=${({ id }) => id} />
    <//>
  `;
}

/** Each volume takes a request, so among many volumes, only those with a running restore are asked. */
const maxAskedVolumes = 8;

/** Restores lists the running and recent restores. A user without access to files sees less. */
export function Restores({ volumes }) {
  const may = useRights();
  if (may(op.Restores)) {
    const asked = volumes.filter(({ restores }) => restores || volumes.length <= maxAskedVolumes);
    return asked.map(({ name }) => html`<${RecentRestores} key=${name} volume=${name} />`);
  }

  const rows = volumes.flatMap(({ name, restores = [] }) => restores.map((restore) => ({ ...restore, volume: name })));
  const columns = [
    { heading: "From export", cell: (row) => html`<${Name} text=${row.export} />` },
    volumeColumn,
    { heading: "Progress", cell: (row) => row.progress },
  ];
  if (rows.length === 0) return null;
  return html`
    <${Section} title="Running restores"><${Table} label="List of restores" columns=${columns} rows=${rows} /><//>
  `;
}

export function BackupJobs({ volume }) {
  const { volumes, poll } = useJobs(volume, "backups", "name");
  const search = useParameter("find-job");
  const repository = ({ repository }) =>
    html`<${Name} text=${repository.location} /><small>${repository.key_file ? "encrypted" : "not encrypted"}</small>`;
  const newest = ({ state, every, day_of_month }) => html`
    ${state?.newest ? time(state.newest) : "none known"}
    <small>
      every ${day_of_month ? "month" : every}${state?.locked_until && `, locked until ${time(state.locked_until)}`}
    </small>
  `;
  const actionsOf = (job) =>
    [
      offsite.runBackup,
      offsite.editBackupJob,
      offsite.verifyBackups,
      job.repository.key_file && offsite.changeBackupKey,
      offsite.removeBackupJob,
    ]
      .filter(Boolean)
      .map((actionOf) => actionOf(job.volume, job.name));
  const columns = [
    {
      heading: "Job",
      cell: (job) => html`<a href=${href(["volumes", job.volume, "protection"], { job: job.name })}>${job.name}</a>`,
    },
    !volume && volumeColumn,
    { heading: "Exports", cell: ({ exports }) => (exports ? html`<${Name} text=${list(exports, 3)} />` : "all") },
    { heading: "Repository", cell: repository },
    { heading: "Newest backup", cell: newest },
    stateColumn,
    actionsColumn((job) => job.name, actionsOf),
  ];
  const show = (jobs) => html`
    <${Table} label="List of backup jobs" columns=${columns} rows=${jobs} id=${(job) => `${job.volume} ${job.name}`}
      query=${search.value} texts=${(job) => [job.volume, job.name, job.repository.location, stateOf(job)]}
      none="No backup jobs" advice="A job saves one volume to S3, or to a directory that all data nodes share." />
  `;
  const tools = html`
    ${!volume && html`<${Search} label="Find a job" ...${search} />`}
    ${volumes.length > 0 && html`<${Act} primary=${!volume} action=${offsite.addBackupJob(volumes)} />`}
  `;
  return html`
    <${Restores} volumes=${volumes} />
    <${Section} title="Backup jobs" about="Backups survive the loss of the whole cluster." tools=${tools}>
      <${Polled} poll=${poll}>${show}<//>
    <//>
  `;
}

function Backups({ volume, job }) {
  const may = useRights();
  const poll = usePoll(op.Backups.of(volume).url({ job }), { every: 120, timeout: 120 });
  const nameCell = ({ name, damaged, omitted }) => html`
    ${may(op.Files) ? html`<a href=${href(["volumes", volume, "files"], { job, backup: name })}>${name}</a>` : name}
    ${damaged && html` <${Badge} word="damaged" tone="bad" />`}
    ${omitted && html`<small>without <${Name} text=${list(omitted)} /></small>`}
  `;
  const actionsOf = ({ name }) => [offsite.verifyBackups(volume, job, name), offsite.restoreBackup(volume, job, name)];
  const columns = [
    { heading: "Name", cell: nameCell },
    { heading: "Taken", cell: (backup) => time(backup.time) },
    amountColumn("Files", (backup) => backup.files),
    amountColumn("Size", (backup) => backup.bytes, bytes),
    amountColumn("Added", (backup) => backup.added_bytes, bytes),
    actionsColumn(({ name }) => name, actionsOf),
  ];
  const show = (all) => html`
    <${Table} label="List of backups" columns=${columns} rows=${all.toReversed()} id=${({ name }) => name}
      none="No backups yet" />
  `;
  const tools = html`<${Act} action=${offsite.runBackup(volume, job)} />`;
  return html`
    <${Section} title=${html`Backups of job <${Name} text=${job} />`} tools=${tools}>
      <${Polled} poll=${poll}>${show}<//>
    <//>
  `;
}

const mirrorSteps = html`
  <ol class="steps muted">
    <li>In each of the two clusters, issue a certificate for the other one.</li>
    <li>In each, add a mirror with the certificate from the other one.</li>
    <li>In the cluster whose export is empty, make the mirror read-only.</li>
  </ol>
`;

export function Mirrors({ volume }) {
  const { volumes, poll } = useJobs(volume, "mirrors", "export");
  const search = useParameter("find-mirror");
  function actionsOf({ volume, export: path, state }) {
    const steps = state?.read_only ? ["promote"] : ["sync", "demote"];
    const operations = steps.map((step) => offsite.operateMirror(volume, path, step));
    return [offsite.editMirror(volume, path), ...operations, offsite.removeMirror(volume, path)];
  }
  const columns = [
    { heading: "Export", cell: (mirror) => html`<${ExportLink} volume=${mirror.volume} path=${mirror.export} />` },
    !volume && volumeColumn,
    { heading: "This side", cell: ({ state }) => state && (state.read_only ? "read-only" : "writable") },
    { heading: "Other side", cell: (mirror) => html`<${Name} text=${mirror.accept ?? list(mirror.to ?? [], 2)} />` },
    { heading: "Lag", cell: ({ state }) => state && duration(state.age_ns), sort: ({ state }) => state?.age_ns ?? 0 },
    stateColumn,
    actionsColumn((mirror) => `the mirror of ${mirror.export}`, actionsOf),
  ];
  const show = (mirrors) => html`
    <${Table} label="List of mirrors" columns=${columns} rows=${mirrors} id=${(mirror) => mirror.volume + mirror.export}
      query=${search.value} texts=${(mirror) => [mirror.volume, mirror.export, stateOf(mirror)]} none="No mirrors" />
    ${mirrors.length === 0 && mirrorSteps}
  `;
  const tools = html`
    ${!volume && html`<${Search} label="Find a mirror" ...${search} />`}
    <${Act} action=${offsite.issueMirrorCertificate()} />
    ${volumes.length > 0 && html`<${Act} primary=${!volume} action=${offsite.addMirror(volumes)} />`}
  `;
  return html`
    <${Section} title="Mirrors" about="A mirror keeps a read-only copy of an export at another site." tools=${tools}>
      <${Polled} poll=${poll}>${show}<//>
    <//>
  `;
}

export function VolumeProtection({ volume }) {
  const { job } = useRoute().parameters;
  const isName = /^[\w.-]+$/.test(job ?? "");
  if (isName) return html`<${Restores} volumes=${[volume]} /><${Backups} volume=${volume.name} job=${job} />`;
  return html`<${Schedules} volume=${volume} /><${BackupJobs} volume=${volume} /><${Mirrors} volume=${volume} />`;
}
