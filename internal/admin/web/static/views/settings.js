// The settings of the cluster as a whole.

import { html, useContext } from "../base/lib.js";
import { op, usePoll } from "../base/api.js";
import { list, time } from "../base/format.js";
import { useParameter } from "../base/route.js";
import { Act, actionsColumn } from "../parts/dialog.js";
import { Badge, Cluster, Facts, Name, Polled, Prose, Section, useRights, useConfig } from "../parts/parts.js";
import { Search, Table } from "../parts/table.js";
import * as actions from "../actions/cluster.js";

const nameOf = ({ name }) => name;
const nameColumn = { heading: "Name", cell: ({ name }) => html`<${Name} text=${name} />`, sort: nameOf };

function destinationOf({ mail, webhook, command }) {
  if (mail) return `mail to ${list(mail.to)}`;
  return webhook ? `webhook (${webhook.url_file})` : `program ${command}`;
}

export function Notifications() {
  const actionsOf = (channel) => [
    actions.testChannel(channel.name),
    actions.editChannel(channel),
    actions.removeChannel(channel),
  ];
  const columns = [
    nameColumn,
    { heading: "Sent by", cell: (channel) => html`<${Name} text=${destinationOf(channel)} />` },
    { heading: "Least severity", cell: ({ severity }) => severity },
    actionsColumn(nameOf, actionsOf),
  ];
  const show = ({ spec }) => html`
    <${Table} label="List of notifications" columns=${columns} rows=${spec.notify ?? []} id=${nameOf}
      none="Alerts are not sent anywhere"
      advice="Clients hardly notice the first failure, so you could miss it until the second." />
  `;
  return html`
    <${Section} title="Notifications" tools=${html`<${Act} primary action=${actions.addChannel()} />`}>
      <${Polled} poll=${useConfig()}>${show}<//>
    <//>
  `;
}

export function Users() {
  const may = useRights();
  const search = useParameter("q");
  const actionsOf = (user) => [actions.changeRole(user), actions.changeCredential(user), actions.removeUser(user)];
  const columns = [
    nameColumn,
    {
      heading: "Role",
      cell: ({ role, volume }) => html`${role}${volume && ` of ${volume}`}<small>${actions.roles[role]}</small>`,
    },
    {
      heading: "Logs in with",
      cell: ({ token, expires }) =>
        `${token ? "an API token" : "a password"}${expires ? ` until ${time(expires)}` : ""}`,
    },
    actionsColumn(nameOf, actionsOf),
  ];
  const show = (users) => html`
    <${Table} label="List of users" columns=${columns} rows=${users} id=${nameOf} query=${search.value}
      texts=${({ name, role }) => [name, role]} none="No users"
      advice="Add an owner, so that you can log in without a link." />
  `;
  const tools = html`
    <${Search} label="Find a user" ...${search} />
    <${Act} action=${actions.endSessions()} />
    <${Act} primary action=${actions.addUser()} />
  `;
  return html`
    <${Section} title="Users" about=${!may(op.AddUser) && "Only an owner can change them."} tools=${tools}>
      <${Polled} poll=${usePoll(op.Users.url(), { every: 15 })}>${show}<//>
    <//>
  `;
}

function purposeOf({ mirror, nfs, read_only }) {
  if (mirror) return "another cluster's mirror";
  if (nfs) return "an NFS client";
  return read_only ? "read-only commands" : "all commands";
}

const secretColumns = [
  nameColumn,
  { heading: "Kind", cell: ({ kind }) => kind.replace("-", " ") },
  { heading: "Used by", cell: ({ used_by }) => list(used_by ?? []) || "nothing" },
  { heading: "Stored", cell: ({ changed }) => time(changed) },
  actionsColumn(nameOf, (secret) => [!secret.used_by?.length && actions.removeSecret(secret)]),
];

const certificateColumns = [
  nameColumn,
  { heading: "For", cell: purposeOf },
  { heading: "Expires", cell: ({ expires }) => time(expires), sort: ({ expires }) => Date.parse(expires) },
  { heading: "State", cell: ({ state }) => html`<${Badge} word=${state} />` },
  actionsColumn(nameOf, (certificate) => [certificate.state === "valid" && actions.revokeCertificate(certificate)]),
];

export function Secrets() {
  const showSecrets = (secrets) => html`
    <${Table} label="List of secrets" columns=${secretColumns} rows=${secrets} id=${nameOf} none="No stored secrets"
      advice="The forms for notifications, backups and mirrors store theirs here." />
  `;
  const showCertificates = (all) => html`
    <${Table} label="List of certificates" columns=${certificateColumns} rows=${all} id=${({ serial }) => serial}
      none="No certificates" advice="They are for mirrors, for NFS with TLS, and for commands on other machines." />
  `;
  return html`
    <${Section} title="Stored secrets" about="They are encrypted with the cluster's key, and are never shown again.">
      <${Polled} poll=${usePoll(op.Secrets.url(), { every: 15 })}>${showSecrets}<//>
    <//>
    <${Section} title="Certificates">
      <${Polled} poll=${usePoll(op.Certificates.url(), { every: 15 })}>${showCertificates}<//>
    <//>
  `;
}

export function ClusterSettings() {
  const { status } = useContext(Cluster);
  const releases = new Set(status.nodes.map(({ release }) => release).filter(Boolean));
  const spec = useConfig().data?.spec;
  const facts = [
    ["Name", status.cluster],
    ["Time zone of schedules", spec && (spec.time_zone ?? "UTC")],
    ["Release", list([...releases])],
    ["Cluster version", `${status.cluster_version}${status.upgrade ? ", with an upgrade that is not final" : ""}`],
    ["Keys expire", status.authority?.expires && time(status.authority.expires)],
  ];
  const maintenance = status.maintenance ? actions.endMaintenance() : actions.startMaintenance();
  const dismissed = status.checklist?.filter((item) => item.dismissed) ?? [];
  const reminders =
    dismissed.length > 0 &&
    html`
      <${Section} title="Dismissed reminders" tools=${html`<${Act} action=${actions.restoreChecklist()} />`}>
        <ul class="checklist">${dismissed.map(({ text }) => html`<li><span><${Prose} text=${text} /></span></li>`)}</ul>
      <//>
    `;
  return html`
    <${Section} title="Cluster" tools=${html`<${Act} action=${actions.editCluster(status)} />`}>
      <${Facts} facts=${facts} />
    <//>
    <${Section} title="Maintenance" tools=${html`<${Act} action=${maintenance} />`}
      about="While you work on the machines, the cluster can hold back its notifications and automatic repairs." />
    ${reminders}
  `;
}
