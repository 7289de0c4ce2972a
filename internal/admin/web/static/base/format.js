// Formatting of numbers, times and names.

const digits = (n) => n.toLocaleString("en", { maximumFractionDigits: n < 10 ? 1 : 0 });

export const number = (n = 0) => (n > 0 && n < 0.1 ? "< 0.1" : digits(n));

export function bytes(n = 0) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(n, 1)) / 10), units.length - 1);
  return `${digits(n / 1024 ** power)} ${units[power]}`;
}

export const rate = (n) => `${bytes(n)}/s`;

/** duration formats nanoseconds, the unit of the API. */
export function duration(ns = 0) {
  const s = ns / 1e9;
  if (ns === 0) return "0 ms";
  if (s < 0.001) return `${digits(s * 1e6)} µs`;
  if (s < 1) return `${digits(s * 1e3)} ms`;
  if (s < 120) return `${digits(s)} s`;
  if (s < 600) return `${Math.floor(Math.round(s) / 60)} min ${Math.round(s) % 60} s`;
  if (s < 7200) return `${Math.round(s / 60)} min`;
  return s < 172800 ? `${Math.round(s / 3600)} h` : `${Math.round(s / 86400)} days`;
}

const clock = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });
const calendar = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });

/** time formats a time in the browser's zone, with its date unless that is today. */
export function time(value) {
  const date = new Date(value);
  if (isNaN(date)) return "unknown";
  return (date.toDateString() === new Date().toDateString() ? clock : calendar).format(date);
}

/** localTime formats a time as the value of an input of the type datetime-local. */
export function localTime(value) {
  const date = new Date(value);
  return new Date(date - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 16);
}

export const percent = (n) => `${number(n)} %`;

/** byName orders names as people do, with nfs-2 before nfs-10. */
export const byName = new Intl.Collator("en", { numeric: true }).compare;

export const count = (n, one, many = one + "s") => `${n.toLocaleString("en")} ${n === 1 ? one : many}`;

/** list joins names as in prose, and abbreviates a long list. */
export function list(names, most = 5) {
  const shown = names.length > most ? [...names.slice(0, most - 1), `${names.length - most + 1} more`] : names;
  return shown.length < 2 ? shown.join("") : `${shown.slice(0, -1).join(", ")} and ${shown.at(-1)}`;
}

export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** sentence capitalizes a message and ends it with a period. */
export const sentence = (text) => capitalize(text) + (/[.?:]$/.test(text) ? "" : ".");

const invisible = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

/** visible reveals the characters with which a name could hide or reorder the text around it. */
export const visible = (text) => text.replace(invisible, (c) => `\\u{${c.codePointAt(0).toString(16)}}`);

function quote(word) {
  if (/^[\w@%+=:,./-]+$/.test(word)) return word;

  // Pasted into a terminal, a control character could escape from the quotes.
  const hex = (byte) => `\\x${byte.toString(16).padStart(2, "0")}`;
  const escaped = (character) => `'$'${Array.from(new TextEncoder().encode(character), hex).join("")}''`;
  return `'${word.replaceAll("'", `'\\''`).replace(invisible, escaped)}'`;
}

/** command joins words into a holdfast command that a shell reads back as the same words. */
export function command(...words) {
  return ["holdfast", ...words.flat(Infinity).filter(Boolean).map(String).map(quote)].join(" ");
}
