// The period that charts and lists of events cover. It is in the address, either as ?last=6h or as
// ?from=SECONDS&to=SECONDS.

import { html, useContext, useLayoutEffect } from "../base/lib.js";
import { localTime, time } from "../base/format.js";
import { here, setParameters, useRoute } from "../base/route.js";
import { Field } from "./form.js";
import { Cluster } from "./parts.js";

const hour = 3600;
const shortest = 120;
const presets = [
  { key: "1h", label: "Last hour", length: hour },
  { key: "6h", label: "Last 6 hours", length: 6 * hour },
  { key: "24h", label: "Last 24 hours", length: 24 * hour },
  { key: "7d", label: "Last 7 days", length: 7 * 24 * hour },
  { key: "30d", label: "Last 30 days", length: 30 * 24 * hour },
];

const iso = (seconds) => new Date(seconds * 1000).toJSON();
const between = (from, to) => ({ last: "", from: Math.floor(from), to: Math.ceil(Math.max(to, from + shortest)) });

/** hourBefore returns the parameters for the hour before a time, and a few minutes after it. */
export const hourBefore = (when) => between(Date.parse(when) / 1000 - hour, Date.parse(when) / 1000 + 300);

/** zoom selects a period. The browser's Back button undoes that. */
export const zoom = (from, to) => location.assign(here(between(from, to)));

/**
 * usePeriod returns the period in the address, or else the preset with the key `fallback`. It has a
 * `key`, its ends `from` and `to` in seconds, and the `options` for a request.
 */
export function usePeriod(fallback) {
  const { status } = useContext(Cluster);
  const { parameters } = useRoute();
  const now = Date.parse(status.time) / 1000;
  const from = Number(parameters.from);
  const to = Number(parameters.to);
  if (from > 0 && from < to && iso(to)) {
    return { key: "fixed", from, to, now, options: { since: iso(from), until: iso(to) } };
  }

  const preset = presets.find(({ key }) => key === parameters.last) ?? presets.find(({ key }) => key === fallback);
  if (!preset) return { key: "", from: now - 24 * hour, to: now, now, options: {} };

  // Rounding keeps the request from changing with every status.
  const since = iso(Math.ceil((now - preset.length) / 60) * 60);
  return { key: preset.key, from: now - preset.length, to: now, now, options: { since } };
}

let lastCharted = {};

/**
 * useChartPeriod is like usePeriod, but carries the period from one view with charts to the next.
 */
export function useChartPeriod() {
  const { last, from, to } = useRoute().parameters;
  const period = usePeriod("1h");
  useLayoutEffect(() => {
    if (!last && !from) setParameters({ last: "1h", ...lastCharted });
    else lastCharted = { last, from, to };
  }, [last, from, to]);
  return period;
}

/** PeriodPicker chooses a period. With `optional`, it also offers all times. */
export function PeriodPicker({ period: { key, from, to, now }, optional }) {
  const options = [
    ...(optional ? [["", "Any time"]] : []),
    ...presets.map(({ key, label }) => [key, label]),
    ["fixed", "From … to …"],
  ];
  const choose = (chosen) => setParameters(chosen === "fixed" ? between(from, to) : { last: chosen, from: "", to: "" });
  const shift = (by) => setParameters(between(from + by, to + by));

  // The inputs are read only on submission, because a time that is half typed is no time.
  function submit(event) {
    event.preventDefault();
    const ends = [...new FormData(event.target).values()].map((text) => Date.parse(text) / 1000);
    setParameters(between(Math.min(...ends), Math.max(...ends)));
  }
  const input = (label, seconds) => html`
    <input type="datetime-local" required key=${label + seconds} name=${label} aria-label=${label}
      title=${time(seconds * 1000)} defaultValue=${localTime(seconds * 1000)} />
  `;
  const endsForm = () => html`
    <form class="tools" onSubmit=${submit}>${input("From", from)}${input("To", to)}<button>Show</button></form>
  `;
  const shiftButtons = html`
    <span class="tools">
      <button onClick=${() => shift((from - to) / 2)}>Earlier</button>
      <button disabled=${to >= now} onClick=${() => shift((to - from) / 2)}>Later</button>
    </span>
  `;
  return html`
    <${Field} label="Period" options=${options} value=${key} onInput=${choose} />
    ${key === "fixed" && endsForm()}
    ${!optional && shiftButtons}
  `;
}
