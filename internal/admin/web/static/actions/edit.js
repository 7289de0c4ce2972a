// What the actions that edit the configuration have in common.
//
// A place is a function that fetches the configuration. It returns the `settings` of one volume,
// export, group or the cluster, and a function `save` that sends them back after they were
// modified.

import { op } from "../base/api.js";
import { same } from "../base/fields.js";

/** existing returns the item whose `key` has the given value, or throws an error. */
function existing(items, key, value) {
  const item = items?.find((item) => item[key] === value);
  if (!item) throw new Error(`the configuration no longer has ${value}`);
  return item;
}

export const inCluster = () => async () => {
  const { spec, revision } = await op.Config.call();
  // The user confirms harmful changes in the review.
  return { settings: spec, save: (options) => op.Apply.call({ spec, base: revision, confirm: true, ...options }) };
};

const inList = (listKey, operation, name) => async () => {
  const config = await op.Config.call();
  const spec = existing(config.spec[listKey], "name", name);
  return { settings: spec, save: (options) => operation.of(name).call({ spec, base: config.revision, ...options }) };
};

export const inVolume = (name) => inList("volumes", op.UpdateVolume, name);
export const inGroup = (name) => inList("groups", op.UpdateGroup, name);

export const inExport = (volume, path) => async () => {
  const request = await op.Export.of(volume).call({ path });
  return { settings: request.export, save: (options) => op.UpdateExport.of(volume).call({ ...request, ...options }) };
};

/** inItem narrows a place to the item of one of its lists whose `key` has the given value. */
export const inItem = (place, listKey, key, value) => async () => {
  const { settings, save } = await place();
  return { settings: existing(settings[listKey], key, value), save };
};

const maxTries = 10;
const pause = (milliseconds) => new Promise((done) => setTimeout(done, milliseconds));

/**
 * modifying returns the properties of an action that lets `modify` change the settings of a place.
 * `modify` gets them with the form's values and its first values, and may return further options.
 */
export function modifying(place, modify) {
  async function send(values, { dryRun, before }) {
    // A provisioner may change the configuration at any moment.
    for (let tries = 1; ; tries++) {
      const { settings, save } = await place();
      const options = modify(settings, values, before);
      try {
        return await save({ ...options, dry_run: dryRun || undefined });
      } catch (error) {
        if (error.code !== "outdated" || tries === maxTries) throw error;
      }
      await pause(300 * tries);
    }
  }

  const result = (change) => (change.changes ? "the change was saved" : "nothing was changed");
  return { send, result, preview: true, confirm: "Save" };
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
        throw new Error(`the setting ${key} has changed since you opened this dialog: cancel, and edit it again`);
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
