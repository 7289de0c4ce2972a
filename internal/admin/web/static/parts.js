// Building blocks that the views share.

import { createContext, html, useId, useState } from "./lib.js";
import { count, sentence, time, visible } from "./format.js";

/** Cluster provides the latest `status`, the `session`, whether the status is `old`, and `open`. */
export const Cluster = createContext();

/** tones maps the API's words for severity, safety and state to the page's four colors. */
const tones = {
  good: ["ok", "safe", "up", "self", "running"],
  warn: ["attention", "reduced", "starting", "stopping", "unmanaged", "standby"],
  risk: ["at risk", "one copy"],
  bad: ["down", "unresponsive", "waiting", "refuses", "expired", "old keys", "newer keys", "cut off", "removed"],
};

export const toneOf = (word) => Object.keys(tones).find((tone) => tones[tone].includes(word)) ?? "plain";

export const Badge = ({ word, tone = toneOf(word) }) => html`<span class="badge ${tone}">${word}</span>`;

export function volumeState(v) {
  if (v.down) return "down";
  return v.one_copy ? "one copy" : v.safety;
}

/** isolated reports whether the status is only the view of a node that reaches no other. */
export const isolated = (status) => ["cut off", "removed"].includes(status.verdict.severity);

export const responds = (node) => node.state === "up" || node.state === "self";

export function nodeState(n) {
  const words = { unresponsive: "not responding", refuses: "rejects certificate", expired: "certificate expired" };
  if (!responds(n)) return { word: words[n.state] ?? n.state, tone: toneOf(n.state) };
  if (n.leaving) return { word: "being removed", tone: "warn" };
  return { word: n.standby ? "standby" : "up" };
}

/** Link leads to the view of a volume, group or node. */
export const Link = ({ kind, name }) => html`<a href="#/${kind}/${encodeURIComponent(name)}">${name}</a>`;

/** Name shows text that a client chose. */
export const Name = ({ text }) => html`<bdi class="name">${visible(text)}</bdi>`;

/** Prose shows one of Holdfast's own messages, in which backquotes mark commands. */
export const Prose = ({ text }) =>
  visible(sentence(text))
    .split("`")
    .map((part, i) => (i % 2 ? html`<code>${part}</code>` : part));

export function Section({ title, tools, children }) {
  const id = useId();
  return html`
    <section class="card" aria-labelledby=${id}>
      <div class="heading">
        <h2 id=${id}>${title}</h2>
        <div class="tools">${tools}</div>
      </div>
      ${children}
    </section>
  `;
}

/** Polled shows the result of usePoll. If the last attempt failed, it marks the data as old. */
export function Polled({ poll: { data, error, at }, children: show }) {
  if (!data) return html`<p class="muted">${error ? html`<${Prose} text=${`not available: ${error.message}`} />` : "Loading…"}</p>`;
  return html`
    ${error && html`<p class="note warn">Old data from ${time(at)}: ${visible(error.message)}.</p>`}
    <div class=${error && "old"}>${show(data)}</div>
  `;
}

/** Scroll lets a table that is too wide scroll by itself, also by keyboard. */
export const Scroll = ({ label, children }) =>
  html`<div class="scroll" role="group" aria-label=${label} tabindex="0">${children}</div>`;

export const Search = ({ label, value, onInput }) =>
  html`<input type="search" aria-label=${label} placeholder=${label} value=${value} onInput=${(e) => onInput(e.target.value)} />`;

/** matches reports whether the texts contain every word of a query. */
export function matches(query, ...texts) {
  const all = texts.join(" ").toLowerCase();
  return query.toLowerCase().split(/\s+/).every((word) => all.includes(word));
}

/** usePages returns the first rows of a long list, and a button that shows more. */
export function usePages(rows, first) {
  const [most, setMost] = useState(first);
  const more =
    rows.length > most &&
    html`
      <p class="more">
        <span class="muted">Showing ${most} of ${count(rows.length, "row")}</span>
        <button onClick=${() => setMost(most + 100)}>Show more</button>
      </p>
    `;
  return [rows.slice(0, most), more];
}

/**
 * Table shows rows. Each of its columns is [heading, function from a row to its cell, class]. If
 * the rows contain buttons, `id` must identify a row, so that the focus stays with it.
 */
export function Table({ label, columns, rows, none, id, first = 20 }) {
  const [shown, more] = usePages(rows, first);
  if (rows.length === 0) return html`<p class="muted">${none}</p>`;
  return html`
    <${Scroll} label=${label}>
      <table class="list">
        <thead>
          <tr>${columns.map(([heading, , kind]) => html`<th scope="col" class=${kind}>${heading}</th>`)}</tr>
        </thead>
        <tbody>
          ${shown.map(
            (row) => html`<tr key=${id?.(row)}>${columns.map(([, cell, kind]) => html`<td class=${kind}>${cell(row)}</td>`)}</tr>`,
          )}
        </tbody>
      </table>
    <//>
    ${more}
  `;
}

/** Facts shows [term, value] pairs, and omits those without a value. */
export const Facts = ({ facts }) => html`
  <dl class="facts">
    ${facts.filter(([, value]) => value).map(([term, value]) => html`<dt>${term}</dt><dd>${value}</dd>`)}
  </dl>
`;

/** Bar shows a fraction. It only repeats the text beside it. */
export const Bar = ({ fraction, tone = "" }) =>
  html`<span class="bar ${tone}" aria-hidden="true"><span style=${{ width: `${Math.min(fraction || 0, 1) * 100}%` }} /></span>`;

/** Command shows a command line, with a button that copies it. */
export function Command({ text }) {
  const [said, say] = useState("");
  async function copy() {
    say(await navigator.clipboard.writeText(text).then(() => "Copied", () => "Not allowed"));
    setTimeout(() => say(""), 2000);
  }
  return html`
    <div class="command">
      <code>${visible(text)}</code>
      <button type="button" onClick=${copy} aria-live="polite">${said || "Copy"}</button>
    </div>
  `;
}

export const NotFound = ({ kind, name }) => html`
  <h1>Not found</h1>
  <p>There is no ${kind} named <${Name} text=${name} />. <a href="#/">Go to the overview</a>.</p>
`;
