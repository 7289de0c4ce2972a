// The first view: the verdict, alerts, capacity and throughput, the cluster, and what is missing.

import { html, useContext } from "../base/lib.js";
import { op } from "../base/api.js";
import { href } from "../base/route.js";
import { Act } from "../parts/dialog.js";
import { Cluster, Prose, Section, useRights, useEvents } from "../parts/parts.js";
import { addChannel, dismiss } from "../actions/cluster.js";
import { addBackupJob } from "../actions/offsite.js";
import { drill, editVolume } from "../actions/volumes.js";
import { Capacity, Throughput } from "./capacity.js";
import { EventList } from "./events.js";
import { Failovers, useFailovers } from "./failovers.js";
import { ClusterMap } from "./map.js";
import { Alerts, Verdict } from "./verdict.js";

function NextStep({ item }) {
  const { status } = useContext(Cluster);
  const named = status.volumes?.filter(({ name }) => item.volumes?.includes(name));
  const volumes = named?.length ? named : (status.volumes ?? []);
  switch (item.code) {
    case "snapshots":
      return html`<a class="button" href=${href(["protection"])}>Schedule snapshots</a>`;
    case "backup":
      return html`<${Act} action=${addBackupJob(volumes)} />`;
    case "notify":
      return html`<${Act} action=${addChannel()} />`;
    case "drill":
      return volumes.length > 0 && html`<${Act} action=${drill(status, volumes[0])} />`;
    case "zones":
      return html`<a class="button" href=${href(["nodes"])}>Set the zones</a>`;
    case "delegations": {
      const edit = editVolume(status, item.volumes[0], "delegations");
      return html`<${Act} action=${{ ...edit, label: "Choose delegations", about: `of ${item.volumes[0]}` }} />`;
    }
  }
  return html`<${Prose} text=${item.remedy} />`;
}

const isSuggestion = (item) => item.suggestion;
const isPrecaution = (item) => !isSuggestion(item);

/** Checklist is a section with the items that match, unless they are dismissed. */
function Checklist({ matches, title, about }) {
  const { status } = useContext(Cluster);
  const may = useRights();
  const items = status.checklist?.filter((item) => matches(item) && !item.dismissed) ?? [];
  // During a failure, a drill or a first backup is bad advice.
  const isCalm = ["ok", "attention"].includes(status.verdict.severity);
  if (items.length === 0 || !isCalm) return null;

  const buttons = (item) =>
    html`<span class="tools"><${NextStep} item=${item} /><${Act} action=${dismiss(status, [item.code])} /></span>`;
  const show = (item) => html`
    <li key=${[item.code, item.volumes].join()}>
      <span><${Prose} text=${item.price ? `${item.text} ${item.price}` : item.text} /></span>
      ${may(op.Edit) && buttons(item)}
    </li>
  `;
  const codes = [...new Set(items.map(({ code }) => code))];
  const tools = codes.length > 1 && html`<${Act} action=${dismiss(status, codes)} />`;
  return html`
    <${Section} title=${title} about=${about} tools=${tools}>
      <ul class="checklist">${items.map(show)}</ul>
    <//>
  `;
}

export function Overview() {
  const { status, old } = useContext(Cluster);
  const failovers = useFailovers("", 4);
  const events = useEvents({ limit: 6 });
  return html`
    <${Verdict} />
    <div class="stack ${old ? "old" : ""}">
      <${Alerts} alerts=${status.alerts} />
      ${status.volumes?.length > 0 && html`<div class="columns"><${Capacity} /><${Throughput} /></div>`}
      <${ClusterMap} />
      <${Checklist} matches=${isPrecaution} title="What is missing"
        about="These precautions have not been taken yet." />
      <${Checklist} matches=${isSuggestion} title="What could be faster"
        about="Delegations of files that are unchanged for an hour save requests, but have a price." />
      <div class="columns">
        <${Failovers} poll=${failovers} tools=${html`<a href="#/failovers">All reports</a>`} />
        <${Section} title="Latest events" tools=${html`<a href="#/events">All events</a>`}>
          <${EventList} poll=${events} first=${6} brief />
        <//>
      </div>
    </div>
  `;
}
