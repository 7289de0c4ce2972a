// What the actions that edit the configuration have in common.
//
// A place is a function that fetches the configuration. It returns the `settings` of one volume,
// export, node, group or the cluster, and the `key` that leads to them. After they were modified,
// only the differences are sent.

import { invalidField, op } from "../base/api.js";
import { same } from "../base/fields.js";

/** existing returns the item whose `key` has the given value, or throws an error. */
function existing(items, key, value) {
  const item = items?.find((item) => item[key] === value);
  if (!item) throw new Error(`the configuration no longer has ${value}`);
  return item;
}

export const inCluster = () => async () => ({ settings: (await op.Config.call()).spec, key: [] });

/** inItem narrows a place to the item of one of its lists whose `itemKey` has the given value. */
export const inItem = (place, listKey, itemKey, value) => async () => {
  const { settings, key } = await place();
  return { settings: existing(settings[listKey], itemKey, value), key: [...key, listKey, value] };
};

export const inVolume = (name) => inItem(inCluster(), "volumes", "name", name);
export const inGroup = (name) => inItem(inCluster(), "groups", "name", name);

export const inExport = (volume, path) => async () => {
  const { export: settings } = await op.Export.of(volume).call({ path });
  return { settings, key: ["volumes", volume, "exports", path] };
};

/** inNode is the place of a node, which the configuration lists only if it has any setting. */
export const inNode = (name) => async () => {
  const { spec } = await op.Config.call();
  return { settings: spec.nodes?.find((node) => node.name === name) ?? { name }, key: ["nodes", name] };
};

/** itemKeys has the lists whose items are edited one by one, each with the key that names them. */
const itemKeys = { notify: "name", exports: "path", backups: "name", mirrors: "export", client_limits: "match" };

const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);

/** editsOf returns the edits that turn one value of the setting at `key` into another. */
function editsOf(key, was, value) {
  if (same(was, value)) return [];

  const itemKey = itemKeys[key.at(-1)];
  if (itemKey && [was ?? [], value ?? []].every((list) => Array.isArray(list) && list.every(isObject))) {
    const byName = (list) => new Map(list?.map((item) => [item[itemKey], item]));
    const [old, next] = [byName(was), byName(value)];

    // An item with the name of another would replace it.
    if (next.size < value?.length) throw invalidField(itemKey, "this exists already");
    return editsOfParts(key, old, next);
  }

  if (isObject(was) && isObject(value)) {
    return editsOfParts(key, new Map(Object.entries(was)), new Map(Object.entries(value)));
  }
  return [{ key, value, was, new: was === undefined }];
}

function editsOfParts(key, old, next) {
  const parts = new Set([...old.keys(), ...next.keys()]);
  return [...parts].flatMap((part) => editsOf([...key, part], old.get(part), next.get(part)));
}

const maxTries = 10;
const pause = (milliseconds) => new Promise((done) => setTimeout(done, milliseconds));

/**
 * modifying returns the properties of an action that lets `modify` change the settings of a place.
 * `modify` gets them with the form's values and its first values, and may return further options.
 */
export function modifying(place, modify) {
  async function send(values, { dryRun, before }) {
    // The node refuses an edit of a setting that has changed since it was fetched.
    for (let tries = 1; ; tries++) {
      const { settings, key } = await place();
      const fetched = structuredClone(settings);
      const options = modify(settings, values, before);
      try {
        const edits = editsOf(key, fetched, settings);
        return await op.Edit.call({ edits, ...options, dry_run: dryRun || undefined });
      } catch (error) {
        if (error.code !== "outdated" || tries === maxTries) throw error;
      }
      await pause(300 * tries);
    }
  }

  const result = (change) => (change.changes ? "the change was saved" : "nothing was changed");
  return { operation: op.Edit, send, result, preview: true, confirm: "Save" };
}

/**
 * editing returns the properties of an action whose form shows the settings of a place. It sends
 * only what the user has changed, and refuses if another user has changed the same meanwhile.
 * `adjust` may then derive settings, given the new and the original ones.
 */
export function editing(place, adjust) {
  let original;
  async function load() {
    original = (await place()).settings;
    return { initial: original };
  }

  function modify(settings, values, before) {
    const changed = Object.keys({ ...before, ...values }).filter((key) => !same(before[key], values[key]));
    for (const key of changed) {
      if (!same(settings[key], original[key])) {
        throw invalidField(key, "this has changed since you opened the dialog: cancel, and edit it again");
      }
      settings[key] = values[key];
    }
    adjust?.(settings, original);
  }
  return { ...modifying(place, modify), load, edits: true };
}

/** removing returns the properties of an action that removes an item from a list of a place. */
export function removing(place, listKey, key, value) {
  function modify(settings) {
    const item = existing(settings[listKey], key, value);
    settings[listKey] = settings[listKey].filter((other) => other !== item);
  }
  return { ...modifying(place, modify), layout: { only: [] }, label: "Remove", confirm: "Remove", destroys: value };
}
