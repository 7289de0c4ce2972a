// The list of volumes, and the view of one volume.

import { html, useContext } from "../base/lib.js";
import { schemas } from "../base/api.js";
import { byTopic, fieldOf, wordsOf } from "../base/fields.js";
import { bytes, count, duration, rate, time } from "../base/format.js";
import { useParameter } from "../base/route.js";
import { Act, Actions, actionsColumn } from "../parts/dialog.js";
import {
  Badge,
  Bar,
  Cluster,
  DiskSpace,
  Empty,
  Facts,
  Link,
  Name,
  NotFound,
  Polled,
  Prose,
  Section,
  TabbedView,
  Title,
  Used,
  forecastText,
  volumeState,
  useConfig,
} from "../parts/parts.js";
import { Search, Table, amountColumn, matching } from "../parts/table.js";
import { shownElsewhere, volumeFields } from "../actions/settings.js";
import {
  checkVolume,
  createVolume,
  deleteVolume,
  drill,
  editVolume,
  moveVolume,
  repairVolume,
} from "../actions/volumes.js";
import { Audit } from "./audit.js";
import { fullnessText } from "./capacity.js";
import { VolumeClients } from "./clients.js";
import { Events } from "./events.js";
import { VolumeExports } from "./exports.js";
import { Failovers, useFailovers } from "./failovers.js";
import { Files } from "./files.js";
import { RecentLoad, VolumeHistory } from "./history.js";
import { Chip, replicaOn } from "./map.js";
import { Predecessor } from "./predecessor.js";
import { VolumeProtection } from "./protection.js";
import { Alerts } from "./verdict.js";

const volumeActions = (status, volume) => [
  moveVolume(status, volume),
  drill(status, volume),
  editVolume(status, volume.name),
  checkVolume(volume),
  repairVolume(volume),
  deleteVolume(volume),
];

const available = (volume) =>
  volume.space?.available_bytes !== undefined && `${bytes(volume.space.available_bytes)} (${fullnessText(volume)})`;
const stored = (volume) => volume.serving && html`<${Used} used=${volume.used_bytes} limit=${volume.size_bytes} />`;

export function Volumes() {
  const { status } = useContext(Cluster);
  const search = useParameter("q");
  const nameOf = ({ name }) => name;
  const columns = [
    { heading: "Volume", cell: ({ name }) => html`<${Link} kind="volumes" name=${name} />`, sort: nameOf },
    { heading: "State", cell: (volume) => html`<${Badge} word=${volumeState(volume)} />`, sort: volumeState },
    { heading: "Address", cell: ({ address }) => address },
    {
      heading: "Served by",
      cell: ({ serving, leader }) => serving && html`<${Link} kind="nodes" name=${leader} />`,
      sort: ({ leader }) => leader,
    },
    amountColumn("Exports", (volume) => volume.export_count),
    amountColumn("Clients", (volume) => volume.client_count),
    { heading: "Stored", kind: "number", cell: stored, sort: (volume) => volume.used_bytes },
    { heading: "Available", kind: "number", cell: available, sort: (volume) => volume.space?.available_bytes ?? 0 },
    actionsColumn(nameOf, (volume) => volumeActions(status, volume)),
  ];
  const texts = (volume) => [volume.name, volumeState(volume), volume.address, volume.leader];
  const tools = html`<${Search} label="Find a volume" ...${search} /><${Act} primary action=${createVolume(status)} />`;
  return html`
    <${Section} title=${count(status.volumes?.length ?? 0, "volume")} tools=${tools}>
      <${Table} label="List of volumes" columns=${columns} rows=${status.volumes ?? []} id=${nameOf}
        query=${search.value} texts=${texts} none="No volumes yet"
        advice="A volume is a replicated file system with an address that clients mount." />
    <//>
  `;
}

const timeLeft = (seconds) => (seconds ? `, ${duration(seconds * 1e9)} left` : "");

function Space({ volume }) {
  const { space, datasets } = volume;
  const where = (disk) => disk.node && `node ${(disk.fullest ?? [disk.node]).join(", ")}: `;
  const fullest = (disk, full) => html`${where(disk)}<${DiskSpace} disk=${disk} full=${full} />`;
  const electionTimeout = duration(volume.election_timeout_ns);
  const lateFailover = `would begin only after ${electionTimeout}, because nodes were recently slow`;
  const facts = [
    ["Stored", stored(volume)],
    ["Available to clients", available(volume)],
    [
      "In snapshots",
      datasets?.snapshots > 0 && `${bytes(datasets.snapshot_bytes)}, held by ${count(datasets.snapshots, "snapshot")}`,
    ],
    ["Forecast", volume.serving && forecastText(volume.forecast)],
    ["Fullest disk", space.total_bytes > 0 && fullest(space, space.full && !space.fast?.low)],
    ["Fullest fast part", space.fast && fullest(space.fast, space.fast.low)],
    [
      "Addresses",
      volume.addresses?.map(({ address, problem }) => html`<div>${address}${problem && `: ${problem}`}</div>`),
    ],
    ["Storage", volume.group && html`failover group <${Link} kind="groups" name=${volume.group} />`],
    ["Placement", volume.placement],
    ["Failover", volume.timing_lengthened && lateFailover],
    ["Comparison", volume.check && volume.check + timeLeft(volume.check_remaining_seconds)],
  ];
  return html`<${Section} title="Space and addresses"><${Facts} facts=${facts} /><//>`;
}

function progressOf(replica) {
  if (!replica?.full_copy)
    return replica?.behind_ns > 1e9 && html`<small>${duration(replica.behind_ns)} behind</small>`;

  const { sent_bytes: sent = 0, missing_bytes: missing = 0, bytes_per_second: speed } = replica;
  const amounts = [`${bytes(sent)} so far`, missing && `${bytes(missing)} to go`, speed && rate(speed)];
  const metadata = replica.metadata_remaining_seconds
    ? `${timeLeft(replica.metadata_remaining_seconds)} for the metadata`
    : "";
  return html`
    <small>${amounts.filter(Boolean).join(", ")}${timeLeft(replica.remaining_seconds)}${metadata}</small>
    ${missing > 0 && html`<${Bar} fraction=${sent / (sent + missing)} />`}
  `;
}

function scrubOf(volume, scrub) {
  if (!scrub) return "";
  const parts = [
    scrub.finished ? time(scrub.finished) : "not yet",
    scrub.running && `${bytes(scrub.read_bytes)} read so far${timeLeft(scrub.remaining_seconds)}`,
    scrub.repaired_bytes && `${bytes(scrub.repaired_bytes)} repaired`,
  ];
  const bar = scrub.running && html`<${Bar} fraction=${scrub.read_bytes / volume.used_bytes} />`;
  return html`${parts.filter(Boolean).join("; ")}${bar}`;
}

function Copies({ volume }) {
  const { status } = useContext(Cluster);
  const on = (all, node) => all?.find((item) => item.node === node.name);
  const columns = [
    { heading: "Node", cell: (node) => html`<${Link} kind="nodes" name=${node.name} />` },
    {
      heading: "State",
      cell: (node) => html`<${Chip} part=${replicaOn(volume, node)} /> ${progressOf(on(volume.replicas, node))}`,
    },
    { heading: "Encrypted", cell: (node) => on(volume.replicas, node)?.encrypted },
    { heading: "Last verified", cell: (node) => scrubOf(volume, on(volume.scrubs, node)) },
  ];
  const holders = status.nodes.filter((node) => replicaOn(volume, node));
  const fromMemory =
    "Durability is memory: the last moments of acknowledged writes can be lost if most copies lose power at once.";
  const losses =
    volume.losses > 0 && html`<p class="muted">Power failures that may have cost writes so far: ${volume.losses}.</p>`;
  return html`
    <${Section} title="Copies">
      <${Table} label="List of copies" columns=${columns} rows=${holders} none="No node has a copy yet" />
      ${volume.durability && html`<p class="muted">${fromMemory}</p>`}
      ${losses}
    <//>
  `;
}

function Summary({ volume }) {
  const { status } = useContext(Cluster);
  const concerns = (alert) =>
    alert.volume === volume.name ||
    alert.affects?.includes(volume.name) ||
    (volume.group && alert.group === volume.group);
  return html`
    <${Alerts} alerts=${status.alerts?.filter(concerns)} />
    <div class="columns"><${Copies} volume=${volume} /><${Space} volume=${volume} /></div>
    <${RecentLoad} volume=${volume} />
    <${Predecessor} volume=${volume} />
  `;
}

const VolumeEvents = ({ volume: { name } }) =>
  html`<${Failovers} poll=${useFailovers(name)} first=${3} /><${Events} about="volume ${name}" />`;

/** isChosen reports whether a setting differs from what a new volume has. */
function isChosen(field, settings) {
  const value = settings[field.key];
  if (field.key === "listen") return !value.endsWith(":2049") || settings.address.kind === "listen";
  return value !== undefined && String(value) !== field.default;
}

function Topics({ name, fields, settings }) {
  const { status } = useContext(Cluster);
  const columns = [
    {
      heading: "Setting",
      kind: "grow",
      cell: ({ label, hint }) => html`<b>${label}</b>${hint && html`<small><${Prose} text=${hint} /></small>`}`,
    },
    { heading: "Value", cell: (field) => html`<${Name} text=${wordsOf(field, settings[field.key])} />` },
    actionsColumn(
      ({ key }) => key,
      ({ key }) => [editVolume(status, name, key)],
    ),
  ];
  const topic = ([title = "Other", rows]) => html`
    <div class="topic" key=${title}>
      <h3>${title}</h3>
      <${Table} label="Settings: ${title}" columns=${columns} rows=${rows} id=${({ key }) => key} />
    </div>
  `;
  return byTopic(fields).map(topic);
}

/** Settings folds away the rare settings, unless they were changed or are searched for. */
function Settings({ volume: { name } }) {
  const { status } = useContext(Cluster);
  const search = useParameter("q");
  const layout = { omit: ["name", "group", ...shownElsewhere], fields: volumeFields(status) };
  const texts = ({ key, label, hint, topic }) => [key, label, hint, topic];
  const fields = matching(fieldOf(schemas.VolumeSpec, layout).children, search.value, texts);

  function show({ spec }) {
    const settings = spec.volumes?.find((volume) => volume.name === name);
    if (!settings || fields.length === 0) return html`<${Empty} title="Nothing matches" />`;

    const isShown = (field) => search.value || field.common || isChosen(field, settings);
    const rare = fields.filter((field) => !isShown(field));
    const folded = html`
      <details class="advanced">
        <summary>Rarely needed settings</summary>
        <${Topics} name=${name} fields=${rare} settings=${settings} />
      </details>
    `;
    return html`
      <${Topics} name=${name} fields=${fields.filter(isShown)} settings=${settings} />
      ${rare.length > 0 && folded}
    `;
  }
  return html`
    <${Section} title="Settings" tools=${html`<${Search} label="Find a setting" ...${search} />`}>
      <${Polled} poll=${useConfig()}>${show}<//>
    <//>
  `;
}

const tabs = [
  { key: "", label: "Summary", View: Summary },
  { key: "exports", label: "Exports", View: VolumeExports },
  { key: "files", label: "Files", View: Files },
  { key: "protection", label: "Protection", View: VolumeProtection },
  { key: "clients", label: "Clients", View: VolumeClients },
  { key: "history", label: "History", View: VolumeHistory },
  { key: "events", label: "Events", View: VolumeEvents },
  { key: "audit", label: "Audit log", View: Audit },
  { key: "settings", label: "Settings", View: Settings },
];

export function VolumeView({ name, tab }) {
  const { status } = useContext(Cluster);
  const volume = status.volumes?.find((volume) => volume.name === name);
  if (!volume) return html`<${NotFound} kind="volume" name=${name} />`;

  const server = html`<span>served by node <${Link} kind="nodes" name=${volume.leader} /></span>`;
  const tools = html`<${Actions} about=${name} shown=${2} actions=${volumeActions(status, volume)} />`;
  return html`
    <${Title} text="Volume ${name}" tools=${tools}>
      <${Badge} word=${volumeState(volume)} />
      ${volume.serving ? server : "not known to be served"}
    <//>
    <${TabbedView} path=${["volumes", name]} tabs=${tabs} tab=${tab} volume=${volume} />
  `;
}
