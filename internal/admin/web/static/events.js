// The cluster's events, as in `holdfast events`.

import { html, useContext, useState } from "./lib.js";
import { usePoll } from "./api.js";
import { list, time, visible } from "./format.js";
import { Cluster, Polled, Prose, Search, Section, Table, matches } from "./parts.js";
import { Act, TestAlert } from "./actions.js";

const subject = (e) => [e.volume && `volume ${e.volume}`, e.group && `group ${e.group}`, e.node && `node ${e.node}`].filter(Boolean).join(", ");

/** Events shows the events for which `about` returns true, newest first. */
export function Events({ about = () => true, first = 10, title = "Events" }) {
  const { status } = useContext(Cluster);
  const [query, setQuery] = useState("");
  const poll = usePoll("/v1/events", 5);
  const columns = [
    ["Time", (e) => time(e.time), "nowrap"],
    ["Event", (e) => html`${subject(e) && html`<b>${subject(e)}: </b>`}${visible(e.text)}`, "grow"],
    ["By", (e) => visible(e.by ?? "")],
  ];
  const wanted = (e) => about(e) && matches(query, subject(e), e.kind, e.text, e.by, e.alert);
  return html`
    <${Section} title=${title} tools=${html`<${Search} label="Search the events" value=${query} onInput=${setQuery} />`}>
      ${!status.cluster_leader && html`<p class="note warn">The cluster has no leader, so it cannot record events now.</p>`}
      <${Polled} poll=${poll}>
        ${(all) => html`<${Table} label="List of events" columns=${columns} rows=${all.filter(wanted).reverse()} first=${first} none="No event matches." />`}
      <//>
    <//>
  `;
}

function Notifications() {
  const config = usePoll("/v1/config", 30);
  const channels = config.data?.spec.notify?.map((c) => c.name) ?? [];
  const tools = channels.length > 0 && html`<${Act} label="Send a test" dialog=${html`<${TestAlert} channels=${channels} />`} />`;
  const text = channels.length ? `alerts and failovers are sent to ${list(channels, 20)}` : "alerts are not sent anywhere. Set up mail, a webhook or a command with `holdfast alert add`";
  return html`<${Section} title="Notifications" tools=${tools}><${Polled} poll=${config}>${() => html`<p><${Prose} text=${text} /></p>`}<//><//>`;
}

export const EventsView = () => html`<h1>Events</h1><${Notifications} /><${Events} first=${50} title="Newest first" />`;
