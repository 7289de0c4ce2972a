// The cluster's events, as in `holdfast events`.

import { html, useContext } from "../base/lib.js";
import { capitalize, time, visible } from "../base/format.js";
import { useParameter } from "../base/route.js";
import { Field } from "../parts/form.js";
import { Badge, Cluster, Diff, Empty, Marked, Note, Polled, Section, useEvents } from "../parts/parts.js";
import { PeriodPicker, usePeriod } from "../parts/period.js";
import { Search, matching, usePages } from "../parts/table.js";

const objectKinds = ["volume", "group", "node"];

const subjectOf = (event) =>
  objectKinds
    .filter((kind) => event[kind])
    .map((kind) => `${kind} ${event[kind]}`)
    .join(", ");

export const eventText = (event) => [subjectOf(event), event.summary ?? event.text].filter(Boolean).join(": ");

function Event({ event, brief }) {
  const { status } = useContext(Cluster);
  const byUser = event.by && !status.nodes.some(({ name }) => name === event.by);
  const subject = subjectOf(event);
  // The badge says that an alert has ended. Release 1.0 wrote "over".
  const text = (event.summary ?? event.text).replace(/^(this alert has ended|over): /, "");
  const badge = event.over ? { word: "over", tone: "good" } : { word: event.severity ?? "info" };
  return html`
    <li>
      <time class="muted" datetime=${event.time}>${time(event.time)}</time>
      <span><${Badge} ...${badge} /></span>
      <div>
        <p>
          ${subject && html`<b>${capitalize(subject)}: </b>`}
          <${Marked} text=${subject ? text : capitalize(text)} />
          ${byUser && html` <span class="muted author">· by ${visible(event.by)}</span>`}
        </p>
        ${event.changes && !brief && html`<${Diff} changes=${event.changes} more=${event.more_changes} />`}
      </div>
    </li>
  `;
}

const textsOf = (event) => [eventText(event), event.text, event.by, event.alert, JSON.stringify(event.changes)];

/** EventList shows polled events, newest first. With `brief`, it leaves out the changes. */
export function EventList({ poll, first, query, brief }) {
  const { status } = useContext(Cluster);
  const [shown, more] = usePages(matching(poll.data ?? [], query, textsOf).toReversed(), first);
  function show() {
    if (shown.length === 0) return html`<${Empty} title="No events">Nothing that matches has been recorded.<//>`;
    const items = shown.map((event) => html`<${Event} key=${event.seq} event=${event} brief=${brief} />`);
    return html`<ol class="events" aria-label="List of events">${items}</ol>${more}`;
  }
  const leaderless =
    !status.cluster_leader &&
    html`<${Note} tone="warn" text="the cluster has no leader, so it cannot record events now" />`;
  return html`
    ${leaderless}
    <${Polled} poll=${poll}>${show}<//>
  `;
}

const severities = [
  ["", "Any"],
  ["warning", "Warning or worse"],
  ["critical", "Critical"],
];
const kinds = [
  ["", "Any"],
  ["alert", "Alerts"],
  ["move", "Failovers and moves"],
  ["config", "Changes of settings"],
  ["data", "Snapshots and restores"],
  ["node", "Nodes"],
  ["member", "Copies"],
  ["client", "Clients"],
  ["access", "Refused clients"],
  ["refused", "Refusals"],
  ["cluster", "The cluster"],
];

/**
 * Events shows the events with their filters. `about` limits them to one object, as in "node a".
 */
export function Events({ about }) {
  const { status } = useContext(Cluster);
  const severity = useParameter("severity");
  const kind = useParameter("kind");
  const object = useParameter("about");
  const search = useParameter("q");
  const period = usePeriod();

  const [objectKind, name] = (about ?? object.value).split(" ");
  const options = { severity: severity.value, kind: kind.value, [objectKind]: name, ...period.options };
  const poll = useEvents(options);
  const objects = objectKinds.flatMap((kind) => status[`${kind}s`]?.map(({ name }) => `${kind} ${name}`) ?? []);
  const objectOptions = [["", "Anything"], ...objects.map((key) => [key, capitalize(key)])];

  return html`
    <${Section} title="Events, newest first" tools=${html`<${Search} label="Search the events" ...${search} />`}>
      <div class="tools filters">
        <${Field} label="Severity" options=${severities} ...${severity} />
        <${Field} label="Kind" options=${kinds} ...${kind} />
        ${!about && html`<${Field} label="About" options=${objectOptions} ...${object} />`}
        <${PeriodPicker} period=${period} optional />
      </div>
      <${EventList} poll=${poll} first=${30} query=${search.value} />
    <//>
  `;
}
