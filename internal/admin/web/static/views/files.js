// The files of an export, its snapshots and its backups, and the versions of one file.

import { html, useContext, useEffect, useState } from "../base/lib.js";
import { onRequest, op, usePoll } from "../base/api.js";
import { bytes, time, visible } from "../base/format.js";
import { useNames, userOf, withName } from "../base/known.js";
import { here, href, setParameters, useRoute } from "../base/route.js";
import { Act } from "../parts/dialog.js";
import { Field } from "../parts/form.js";
import { Badge, Cluster, Empty, Name, Note, Polled, Section, useRights } from "../parts/parts.js";
import { Search, Table } from "../parts/table.js";
import { restoreFile, sourceText } from "../actions/snapshots.js";
import { ExportTable, useExports, volumeColumn } from "./exports.js";
import { Restores } from "./protection.js";
import { scheduleText } from "./snapshots.js";

const filesAt = (volume, parameters) => href(["volumes", volume, "files"], parameters);

const notAllowed = html`
  <${Empty} title="Your role has no access to files">
    Browsing and restoring files needs the role restorer or owner. An owner can change your role under
    Users.
  <//>
`;

/** ChooseExport is the first step of a restore. */
export function ChooseExport({ volume }) {
  const may = useRights();
  const { status } = useContext(Cluster);
  const { job, backup } = useRoute().parameters;
  const poll = useExports(volume?.name);
  if (!may(op.Files)) return notAllowed;

  const link = ({ volume, path }) =>
    html`<a href=${filesAt(volume, { path, job, backup })}><${Name} text=${path} /></a>`;
  const columns = [
    { heading: "Export", cell: link, sort: (row) => row.path },
    !volume && volumeColumn,
    { heading: "Snapshots", cell: (row) => html`<${Name} text=${scheduleText(row)} />` },
  ];
  return html`
    <${ExportTable} title="Which export had the file?" poll=${poll} columns=${columns}
      about="You will see its files, including deleted ones that a snapshot still has." />
    <${Restores} volumes=${volume ? [volume] : (status.volumes ?? [])} />
  `;
}

/** The API quotes a path that is not valid UTF-8, with escapes for its bytes. */
const quoteOf = (path) => (path.startsWith('"') ? '"' : "");
const unquoted = (path = "") => (quoteOf(path) ? path.slice(1, -1) : path);

/** Crumbs shows a path with links to the directories above it, as far up as its export. */
function Crumbs({ volume, path, root = path, source }) {
  const below = unquoted(path).slice(root.length).split("/").filter(Boolean);
  const pathAt = (depth) =>
    quoteOf(path) + ([root.replace(/\/$/, ""), ...below.slice(0, depth)].join("/") || "/") + quoteOf(path);
  function crumb(name, depth) {
    const text = html`<${Name} text=${name} />`;
    if (depth === below.length) return html`<span>${text}</span>`;
    return html`<span><a href=${filesAt(volume, { ...source, path: pathAt(depth) })}>${text}</a></span>`;
  }
  return html`<span class="crumbs">${[root, ...below].map(crumb)}</span>`;
}

/** SourcePicker chooses between the current files, a snapshot and a backup. */
function SourcePicker({ volume, root, backups, source: { snapshot, job, backup } }) {
  const snapshots = usePoll(root && op.Snapshots.of(volume.name).url({ path: root }), onRequest).data ?? [];
  const newest = backups.data?.at(-1)?.name;
  useEffect(() => {
    if (job && !backup && newest) setParameters({ backup: newest });
  }, [job, backup, newest]);

  const sources = [
    ["", "Current and deleted files"],
    ...snapshots
      .toReversed()
      .map((taken) => [`snapshot ${taken.name}`, `Snapshot ${taken.name} (${time(taken.time)})`]),
    ...(volume.backups ?? []).map(({ name }) => [`job ${name}`, `A backup of job ${name}`]),
  ];
  function choose(chosen) {
    const [kind, name] = chosen.split(" ");
    setParameters({ snapshot: "", job: "", backup: "", after: "", [kind]: name });
  }
  const value = (snapshot && `snapshot ${snapshot}`) || (job && `job ${job}`) || "";
  const times = backups.data?.toReversed().map((made) => [made.name, time(made.time)]);
  const chooseBackup = (backup) => setParameters({ backup, after: "" });
  const backupField =
    backup && times && html`<${Field} label="From" options=${times} value=${backup} onInput=${chooseBackup} />`;
  return html`
    <${Field} label="Show" options=${sources} value=${value} onInput=${choose} />
    ${backupField}
  `;
}

const sizeColumn = { heading: "Size", kind: "number", cell: ({ kind, size }) => kind === "file" && bytes(size) };
const modifiedColumn = { heading: "Modified", kind: "nowrap", cell: ({ modified }) => modified && time(modified) };

function Listing({ volume, listing, source }) {
  const ownersOf = ({ uid = 0, gid = 0 }) => [
    { kind: "user", id: uid },
    { kind: "group", id: gid },
  ];
  const nameOf = useNames(listing.entries?.flatMap(ownersOf));
  function ownerCell(entry) {
    const names = ownersOf(entry).map((owner) => nameOf(owner) ?? owner.id);
    return html`<${Name} text=${names.join(":")} />`;
  }

  const isPast = source.snapshot || source.backup;
  const sourceOf = (entry) => (entry.deleted ? { snapshot: entry.snapshot } : source);
  const versionsOf = ({ path }) => filesAt(volume, { path, versions: true });
  function nameCell(entry) {
    const isDirectory = entry.kind === "directory";
    const target = isDirectory ? filesAt(volume, { ...sourceOf(entry), path: entry.path }) : versionsOf(entry);
    return html`
      <a class="file ${entry.kind}" href=${target}><${Name} text=${entry.name + (isDirectory ? "/" : "")} /></a>
      ${entry.deleted && html` <${Badge} word="deleted" tone="warn" />`}
    `;
  }
  const actionsCell = (entry) => html`
    ${(isPast || entry.deleted) && html`<${Act} action=${restoreFile(volume, entry.path, sourceOf(entry))} />`}
    <a class="button" href=${versionsOf(entry)} aria-label="Versions of ${visible(entry.name)}">Versions</a>
  `;
  const columns = [
    { heading: "Name", kind: "grow", cell: nameCell },
    sizeColumn,
    modifiedColumn,
    { heading: "Owner", kind: "nowrap", cell: ownerCell },
    { heading: "Actions", kind: "actions", cell: actionsCell },
  ];
  return html`
    ${listing.warnings?.map((text) => html`<${Note} tone="warn" text=${text} />`)}
    <${Table} label="List of files" columns=${columns} rows=${listing.entries ?? []} id=${({ path }) => path}
      first=${Infinity} none=${listing.next ? "No names in this part of the directory" : "No names here"} />
    ${listing.next && html`<p class="more"><a class="button" href=${here({ after: listing.next })}>Next names</a></p>`}
  `;
}

/** useExportOf returns the innermost export that contains a path. */
function useExportOf(volume, path) {
  const contains = (root) => `${unquoted(path)}/`.startsWith(root.replace(/\/?$/, "/"));
  return useExports(volume)
    .data?.filter((row) => contains(row.path))
    .toSorted((a, b) => a.path.length - b.path.length)
    .at(-1);
}

function Directory({ volume, root, holder, parameters: { path, snapshot, job, backup, match = "", after } }) {
  const source = { snapshot, job, backup };
  const options = { path, ...source, match, after, deleted: !snapshot && !job, limit: 200 };
  const backups = usePoll(job && op.Backups.of(volume.name).url({ job }), onRequest);
  const lacksBackup = job && !backup;
  const poll = usePoll(!lacksBackup && op.Files.of(volume.name).url(options), onRequest);

  // A search can read a million names, so it starts only with the Enter key.
  const [typed, setTyped] = useState(match);
  function search(event) {
    event.preventDefault();
    const text = typed.trim();
    if (text.startsWith("/")) location.assign(filesAt(volume.name, { path: text, versions: true }));
    else setParameters({ match: text, after: "" });
  }
  const show = (listing) => html`<${Listing} volume=${volume.name} listing=${listing} source=${source} />`;
  const showNone = (all) => all.length === 0 && html`<${Empty} title="This job has made no backup yet" />`;
  const content = lacksBackup
    ? html`<${Polled} poll=${backups}>${showNone}<//>`
    : html`<${Polled} poll=${poll}>${show}<//>`;
  const title = html`<${Crumbs} volume=${volume.name} path=${path} root=${root} source=${source} />`;
  const restorable = (snapshot || backup) && poll.data;
  const restore = html`<${Act} label="Restore this directory" action=${restoreFile(volume.name, path, source)} />`;
  return html`
    <${Section} title=${title} tools=${restorable && restore}>
      <div class="heading">
        <div class="tools filters">
          <${SourcePicker} volume=${volume} root=${holder ?? root} backups=${backups} source=${source} />
        </div>
        <form class="tools" onSubmit=${search}>
          <${Search} label="Name or full path" value=${typed} onInput=${setTyped} /><button>Find</button>
        </form>
      </div>
      ${content}
    <//>
  `;
}

/**
 * Fate says whether a file exists and, as far as the audit log knows, which user has removed it.
 */
function Fate({ found: { path, current, removal, audited } }) {
  const nameOf = useNames([userOf(removal)]);
  if (current) {
    const size = current.kind === "file" ? `has ${bytes(current.size)}` : "exists";
    return html`<p>It ${size} now, and was last modified at ${time(current.modified)}.</p>`;
  }
  if (!removal) {
    const reason = audited
      ? "The audit log has no record of its removal"
      : "The export has no audit log, which would say how it was removed";
    return html`<${Note} tone="warn" text="it does not exist now. ${reason}" />`;
  }

  const unixUser = withName(`user ${removal.user}`, nameOf(userOf(removal)));
  const user = removal.principal ?? (removal.op === "admin" ? removal.user : unixUser);
  const object = removal.path === path ? "it" : removal.path;
  const deeds = { rename: `renamed ${object} to ${removal.to}`, admin: `did this to ${object}: ${removal.detail}` };
  const where = removal.client ? ` on client ${removal.client}` : "";
  const deed = deeds[removal.op] ?? `removed ${object}`;
  const story = `At ${time(removal.time)}, ${user}${where} ${deed}.`;
  return html`<p class="note warn"><span><b>It does not exist now.</b> <${Name} text=${story} /></span></p>`;
}

function Versions({ volume, root, parameters: { path, backups } }) {
  const poll = usePoll(op.FileVersions.of(volume.name).url({ path, backups }), onRequest);
  function sourceCell(version) {
    const { snapshot, job, backup } = version;
    const text = sourceText(version);
    const target = filesAt(volume.name, { path, snapshot, job, backup });
    return html`
      ${version.kind === "directory" ? html`<a href=${target}>${text}</a>` : text}
      ${version.same && html` <${Badge} word="same as now" />`}
    `;
  }
  const columns = [
    modifiedColumn,
    sizeColumn,
    { heading: "Last seen in", kind: "grow", cell: sourceCell },
    { heading: "Taken", kind: "nowrap", cell: (version) => time(version.time) },
    {
      heading: "Actions",
      kind: "actions",
      cell: (version) => html`<${Act} action=${restoreFile(volume.name, path, version)} />`,
    },
  ];
  const show = (found) => html`
    <${Fate} found=${found} />
    ${found.warnings?.map((text) => html`<${Note} tone="warn" text=${text} />`)}
    <${Table} label="List of versions" columns=${columns} rows=${found.versions ?? []} id=${sourceText}
      none="No earlier versions" advice="No snapshot${backups ? " or backup" : ""} has this name." />
  `;
  const tools =
    volume.backups && !backups && html`<a class="button" href=${here({ backups: true })}>Search the backups too</a>`;
  return html`
    <${Section} title=${html`Versions of <${Crumbs} volume=${volume.name} path=${path} root=${root} />`} tools=${tools}>
      <${Polled} poll=${poll}>${show}<//>
    <//>
  `;
}

export function Files({ volume }) {
  const may = useRights();
  const { parameters } = useRoute();
  const onlyExport = volume.export_count === 1 ? volume.exports[0] : undefined;
  const path = parameters.path ?? onlyExport;
  const within = useExportOf(volume.name, path);
  if (!may(op.Files)) return notAllowed;
  if (!path) return html`<${ChooseExport} volume=${volume} />`;

  const View = parameters.versions ? Versions : Directory;
  return html`
    <${View} key=${path} volume=${volume} root=${within?.path} holder=${within?.holder?.path}
      parameters=${{ ...parameters, path }} />
  `;
}
