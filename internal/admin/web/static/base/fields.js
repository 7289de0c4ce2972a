// The model of a form, which is derived from the declarations of settings and operations.
//
// A field has a `key`, a `kind`, a `label`, a `hint`, and the tags of its declaration, such as
// `default`, `zero` and `flag`. A field of the kind "group" or "rows" has `children`. A draft is
// what the controls hold, and a value is what the API takes.
//
// A layout refines a declaration, and may replace any property of its field:
//
//   first    the keys to show at once. The others, and so any new setting, are under
//            "More settings", sorted by their `topic`
//   omit     the keys to leave out
//   only     the keys to keep
//   fields   layouts by key. One with an undeclared key adds a field
//   when     a function of the neighbors' drafts that says whether the field applies
//   flags    a function from the value to its part of the equivalent command
//   complete a function that completes what the user has typed with what the page knows
//   words    a function from the value to its description; `unset` is that of an absent one

import { schemas } from "./api.js";
import { capitalize, list, localTime } from "./format.js";

const acronyms = /\b(ip|id|uid|gid|url|tls|nfs4?|ca)\b/g;

export function labelOf(key) {
  const words = key.replace(/_ns$/, "").replaceAll("_", " ");
  return capitalize(words.replace(acronyms, (word) => word.toUpperCase()));
}

function resolve(schema) {
  const target = schema.$ref ? schemas[schema.$ref.split("/").at(-1)] : schema.anyOf?.[0];
  return { ...target, ...schema };
}

function kindOf(key, schema, tags) {
  if (tags.stored) return "stored";
  if (schema.type === "object") return "group";
  if (schema.type === "array") {
    if (schema.items.$ref) return "rows";
    return tags.secret ? "lines" : "words"; // the parameters of agents may contain commas
  }
  if (schema.type === "boolean") return "boolean";
  if (schema.format === "date-time") return "time";
  if (key.endsWith("_ns")) return "span";
  if (schema.type === "integer") return "number";
  return tags.secret === "text" ? "password" : "text";
}

function childrenOf(properties = {}, { first, omit = [], only, fields = {} }) {
  const keys = only ?? new Set([...(first ?? []), ...Object.keys(properties), ...Object.keys(fields)]);
  return [...keys]
    .filter((key) => !omit.includes(key))
    .map((key) => ({
      ...fieldOf(properties[key], fields[key], key),
      advanced: Boolean(first && !first.includes(key)),
    }));
}

/** withByteUnit turns a size as other programs take it, such as 500G, into 500GiB. */
export const withByteUnit = (text) =>
  text.replace(/^(\d+) ?([kmgt])(ib?)?$/i, (_, amount, unit) => `${amount}${unit.toUpperCase()}iB`);

/** asRate is like withByteUnit for bytes per second, which may be written as 5MB/s. */
const asRate = (text) => withByteUnit(text.replace(/ ?\/s$/, ""));

/** fieldOf returns the field for a schema of the OpenAPI description. */
export function fieldOf(declared = {}, layout = {}, key = "") {
  const schema = resolve(declared);
  const tags = schema["x-setting"] ?? {};
  const field = { key, kind: kindOf(key, schema, tags), label: labelOf(key), hint: declared.description, ...tags };
  if (tags.size) field.complete = /^bytes$|rate$/.test(key) ? asRate : withByteUnit;
  if (tags.enum) {
    const unset = tags.default || tags.required ? [] : [["", tags.zero ? "none" : "default"]];
    field.options = [...unset, ...tags.enum.split(",").map((value) => [value, value])];
  }
  Object.assign(field, layout);

  if (field.kind === "group") field.children = childrenOf(schema.properties, layout);
  if (field.kind === "rows") field.children = childrenOf(resolve(schema.items).properties, layout);
  return field;
}

export const rowOf = (field) => ({ ...field, kind: "group" });

/** applicable returns the children of a group that apply to its draft. */
export const applicable = (group, draft) => group.children.filter((child) => child.when?.(draft) ?? true);

export const storedPrefix = "secret:";

/** draftOf returns the draft for a value, which may be absent. */
export function draftOf(field, value) {
  switch (field.kind) {
    case "group": {
      // The default of a group is written as in its flag: daily=7,weekly=4.
      const defaults = Object.fromEntries(field.default?.split(",").map((pair) => pair.split("=")) ?? []);
      const values = value ?? defaults;
      return Object.fromEntries(field.children.map((child) => [child.key, draftOf(child, values[child.key])]));
    }
    case "rows":
      return (value ?? []).map((row) => draftOf(rowOf(field), row));
    case "words":
      return [value ?? []].flat().join(", ");
    case "lines":
      return (value ?? []).join("\n");
    case "boolean":
      return Boolean(value);
    case "time":
      return value ? localTime(value) : "";
    case "stored":
      if (!value) return field.required ? newSecret(field.stored) : { source: "" };
      return value.startsWith(storedPrefix) ? { source: value } : { source: "file", file: value };
  }

  const turnedOff = field.zero && /^0[Bs]?$/.test(value);
  if (turnedOff) return field.default ? "none" : "";
  const chosen = field.options && (field.default ?? field.options[0]?.[0]);
  return String(value ?? chosen ?? "");
}

function randomHex(length) {
  const random = crypto.getRandomValues(new Uint8Array(length / 2));
  return Array.from(random, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** newSecret returns the draft of a secret that the cluster has yet to store. */
export function newSecret(kind) {
  return { source: "new", name: `${kind}-${randomHex(6)}`, text: kind === "backup-key" ? randomHex(64) : "" };
}

/** secretText returns what a file with a new secret would contain. */
export function secretText(kind, draft) {
  if (kind !== "s3-credentials") return draft.text;
  return `aws_access_key_id=${draft.id?.trim()}\naws_secret_access_key=${draft.text.trim()}\n`;
}

/** newSecrets lists the secrets that were entered in a form, each with the `key` of its field. */
export function newSecrets(field, draft, key = []) {
  if (field.kind === "group") {
    return applicable(field, draft).flatMap((child) => newSecrets(child, draft[child.key], [...key, child.key]));
  }
  const isNew = field.kind === "stored" && draft.source === "new";
  return isNew ? [{ name: draft.name, kind: field.stored, value: secretText(field.stored, draft), key }] : [];
}

const nanoseconds = { d: 864e11, h: 36e11, m: 6e10, s: 1e9 };
export const spanPattern = "[0-9]{1,4}[dhms]";

const unlessEmpty = (collection) => (Object.keys(collection).length > 0 ? collection : undefined);

/** valueOf returns the value of a draft, or undefined if it is empty and the default applies. */
export function valueOf(field, draft) {
  switch (field.kind) {
    case "group": {
      const entries = applicable(field, draft).map((child) => [child.key, valueOf(child, draft[child.key])]);
      return unlessEmpty(Object.fromEntries(entries.filter(([, value]) => value !== undefined)));
    }
    case "rows":
      return unlessEmpty(draft.map((row) => valueOf(rowOf(field), row)).filter(Boolean));
    case "words":
    case "lines": {
      const items = draft.split(field.kind === "words" ? "," : "\n");
      return unlessEmpty(items.map((item) => item.trim()).filter(Boolean));
    }
    case "boolean":
    case "password":
      return draft || undefined;
    case "stored":
      if (draft.source === "new") return storedPrefix + draft.name;
      return (draft.source === "file" ? draft.file?.trim() : draft.source) || undefined;
  }

  if (draft.trim() === "") return undefined;
  const text = field.complete?.(draft.trim()) ?? draft.trim();
  if (text === "none" && field.zero) return field.default ? "0" : undefined;
  if (field.duration) return text.replace(/^\d+d$/, (days) => `${24 * parseInt(days)}h`); // the API has no days
  if (field.kind === "time") return new Date(text).toJSON();
  if (field.kind === "span") return parseInt(text) * nanoseconds[text.at(-1)];
  return field.kind === "number" ? Number(text) : text;
}

export const same = (a, b) => JSON.stringify(a) === JSON.stringify(b);

/** pairsText writes a group as its flag takes it. */
export const pairsText = (value = {}) =>
  Object.entries(value)
    .map((pair) => pair.join("="))
    .join();

/** textOf writes a value as its flag takes it. */
export function textOf(field, value) {
  if (value === undefined) return field.default ?? (field.zero ? "none" : "");
  if (value === "0" && field.zero) return "none";
  if (field.kind === "group") return pairsText(value);
  if (field.kind === "rows") return value.map(pairsText).join("; ");
  if (field.kind === "span") {
    const unit = ["h", "m"].find((unit) => value % nanoseconds[unit] === 0) ?? "s";
    return (value / nanoseconds[unit] || 0) + unit;
  }
  return String(value);
}

/** wordsOf describes a value for people. */
export function wordsOf(field, value) {
  const isOff = field.zero && /^0[Bs]?$/.test(value);
  if (value === undefined && field.unset) return field.unset;
  if (isOff || (value === undefined && field.zero && !field.default)) return field.zero.replace(/^that /, "");

  const shown = value ?? field.default;
  if (shown === undefined) return "not set";
  if (field.words) return field.words(shown);

  const option = field.options?.find(([key]) => key === shown);
  if (option && option[1] !== shown) return option[1].replace(/^./, (first) => first.toLowerCase());
  if (field.kind === "boolean") return shown ? "yes" : "no";
  if (field.kind === "words") return list(shown, Infinity);
  if (field.kind === "rows") return shown.map((row) => wordsOf(rowOf(field), row)).join("; ");
  if (field.kind !== "group") return withSpacedUnit(String(shown));

  const present = field.children.filter(({ key }) => shown[key] !== undefined);
  return present.map((child) => `${child.label.toLowerCase()} ${wordsOf(child, shown[child.key])}`).join(", ");
}

export const withSpacedUnit = (text) => text.replace(/^(\d+)([KMGT]iB)$/, "$1 $2");

/** byTopic returns pairs of a topic and its fields, in the order of the fields. */
export function byTopic(fields) {
  const topics = new Set(fields.map(({ topic }) => topic));
  return [...topics].map((topic) => [topic, fields.filter((field) => field.topic === topic)]);
}

/** pathIn follows a key into a form for as long as there are fields, and returns that part. */
function pathIn(field, draft, [first, ...rest]) {
  if (field.kind === "rows") return draft[first] ? [first, ...pathIn(rowOf(field), draft[first], rest)] : [];
  if (field.kind !== "group") return [];

  // The form has a single item where the configuration has a list.
  if (/^\d+$/.test(first)) return pathIn(field, draft, rest);
  const child = applicable(field, draft).find(({ key }) => key === first);
  return child ? [first, ...pathIn(child, draft[first], rest)] : [];
}

/**
 * placeOf returns the path of the field to which the key of a problem leads, such as
 * clients.0.match, or "" if the form has none. The key may start further out than the form.
 */
export function placeOf(form, draft, key) {
  const paths = key.map((_, start) => pathIn(form, draft, key.slice(start)));
  return paths.find((path) => path.length > 0)?.join(".") ?? "";
}

/** fieldWithFlag returns the `field` of a form that stands for a flag, and its `path`. */
export function fieldWithFlag(group, flag, namedByKey, parent = "") {
  for (const field of group.children) {
    const path = parent + field.key;
    if (flagOf(field, namedByKey) === flag) return { field, path };
    const inner = field.kind === "group" && fieldWithFlag(field, flag, false, `${path}.`);
    if (inner) return inner;
  }
  return undefined;
}

const flagOf = (field, namedByKey) =>
  field.flag?.split(" ")[0] ?? (namedByKey && field.key.replace(/_ns$/, "").replaceAll("_", "-"));

/**
 * flagsOf returns the `words` of the flags that turn one value of a group into another, and the
 * keys of the changed settings that are only `inFile`, because they have no flag. The options of an
 * operation need not declare their flags, which are `namedByKey`.
 */
export function flagsOf(group, before, after, namedByKey) {
  const result = { words: [], inFile: [] };
  for (const field of group.children) {
    const value = after?.[field.key];
    const old = before?.[field.key];
    const staysDefault = old === undefined && value === field.default;
    if (same(old, value) || staysDefault) continue;

    const flag = flagOf(field, namedByKey);
    if (field.flags) {
      result.words.push(field.flags(value));
    } else if (flag && field.kind === "boolean") {
      result.words.push(value ? `--${flag}` : `--${flag}=false`);
    } else if (flag) {
      const text = textOf(field, value);
      result.words.push(text ? [`--${flag}`, text] : `--${flag}=`);
    } else if (field.kind === "group") {
      const inner = flagsOf(field, old, value, false);
      result.words.push(inner.words);
      result.inFile.push(...inner.inFile.map((key) => `${field.key}.${key}`));
    } else {
      result.inFile.push(field.key);
    }
  }
  return result;
}

/** noFlag is the layout of a field that is an argument of the command, or no part of it. */
export const noFlag = { flags: () => [] };
