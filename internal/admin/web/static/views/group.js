// The list of failover groups, and the view of one group.

import { html, useContext } from "../base/lib.js";
import { percent, time } from "../base/format.js";
import { Actions, actionsColumn } from "../parts/dialog.js";
import { Badge, Bar, Cluster, Facts, Link, NotFound, Prose, Section, Title } from "../parts/parts.js";
import { Table } from "../parts/table.js";
import { deleteGroup, editGroup, moveGroup, retryGroup, switchGroup } from "../actions/volumes.js";
import { Events } from "./events.js";
import { Failovers, useFailovers } from "./failovers.js";
import { Resources } from "./map.js";
import { Alerts } from "./verdict.js";

const groupActions = (group) => [
  group.failures && retryGroup(group),
  moveGroup(group),
  switchGroup(group, group.state !== "off"),
  editGroup(group),
  deleteGroup(group),
];

export function Groups() {
  const { status } = useContext(Cluster);
  const nameOf = ({ name }) => name;
  const columns = [
    { heading: "Group", cell: ({ name }) => html`<${Link} kind="groups" name=${name} />`, sort: nameOf },
    { heading: "State", cell: ({ state }) => html`<${Badge} word=${state} />` },
    { heading: "Node", cell: ({ node }) => node && html`<${Link} kind="nodes" name=${node} />` },
    { heading: "Resources", cell: (group) => html`<${Resources} group=${group} />` },
    actionsColumn(nameOf, groupActions),
  ];
  const advice = "you need one only for data on DRBD, a shared disk or a NAS. See `holdfast group add --help`";
  return html`
    <${Section} title="Failover groups">
      <${Table} label="List of groups" columns=${columns} rows=${status.groups ?? []} id=${nameOf} first=${Infinity}
        none="No failover groups" advice=${html`<${Prose} text=${advice} />`} />
    <//>
  `;
}

const lines = (all) => all?.length > 0 && all.map((line) => html`<div>${line}</div>`);

const replicationOf = (copy) =>
  html`${copy.replication} ${copy.percent && html`${percent(copy.percent)}<${Bar} fraction=${copy.percent / 100} />`}`;

const drbdColumns = [
  { heading: "Resource", cell: (copy) => copy.resource },
  { heading: "Node", cell: (copy) => copy.node },
  { heading: "Role", cell: (copy) => copy.role },
  {
    heading: "Disk",
    cell: ({ disk }) => disk && html`<${Badge} word=${disk} tone=${disk === "UpToDate" ? "good" : "warn"} />`,
  },
  { heading: "Replication", cell: replicationOf },
];

export function GroupView({ name }) {
  const { status } = useContext(Cluster);
  const group = status.groups?.find((group) => group.name === name);
  const failovers = useFailovers(name);
  if (!group) return html`<${NotFound} kind="failover group" name=${name} />`;

  const volumes = status.volumes?.filter((volume) => volume.group === name);
  const facts = [
    ["Resources", html`<${Resources} group=${group} />`],
    ["Volumes", lines(volumes?.map((volume) => html`<${Link} kind="volumes" name=${volume.name} />`))],
    ["Problem", group.problem],
    ["Next", group.plan],
    ["Kept from running twice by", group.guard],
    ["Monitors", lines(group.monitors)],
    ["Obstacles", lines(group.obstacles)],
    ["Failures", lines(group.failures?.map(({ node, why }) => `on node ${node}: ${why}`))],
  ];
  const tools = html`<${Actions} about=${name} shown=${2} actions=${groupActions(group)} />`;
  const drbd =
    group.drbd &&
    html`<${Section} title="DRBD"><${Table} label="DRBD copies" columns=${drbdColumns} rows=${group.drbd} /><//>`;
  return html`
    <${Title} text="Failover group ${name}" tools=${tools}>
      <${Badge} word=${group.state} />
      ${group.node && html`<span>on node <${Link} kind="nodes" name=${group.node} /> since ${time(group.since)}</span>`}
    <//>
    <${Alerts} alerts=${status.alerts?.filter((alert) => alert.group === name)} />
    <${Section} title="State"><${Facts} facts=${facts} /><//>
    ${drbd}
    <${Failovers} poll=${failovers} />
    <${Events} about="group ${name}" />
  `;
}
