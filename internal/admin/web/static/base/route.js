// The address of a view: #/VIEW/NAME/TAB?PARAMETERS. It includes searches, filters and time ranges,
// so that a link shows the same to a colleague.

import { useLayoutEffect, useState } from "./lib.js";
import { queryOf } from "./api.js";

/** href returns the address with the given path, which is a list of names, and parameters. */
export function href(path, parameters) {
  return `#/${path.filter(Boolean).map(encodeURIComponent).join("/")}${queryOf(parameters)}`;
}

function currentRoute() {
  // The names of volumes, groups and nodes have no characters that would need decoding.
  const [path, query] = location.hash.split("?");
  return { path: path.split("/").slice(1), parameters: Object.fromEntries(new URLSearchParams(query)) };
}

export function useListener(target, type, listener) {
  useLayoutEffect(() => {
    target.addEventListener(type, listener);
    return () => target.removeEventListener(type, listener);
  }, []);
}

/** useRoute returns the `path` and the `parameters` of the address. */
export function useRoute() {
  const [, setHash] = useState(location.hash);
  useListener(window, "hashchange", () => setHash(location.hash));
  return currentRoute();
}

/** here returns the current address with some parameters changed. An empty value removes one. */
export function here(changes) {
  const { path, parameters } = currentRoute();
  return href(path, { ...parameters, ...changes });
}

/** setParameters changes parameters without adding to the browser's history. */
export function setParameters(changes) {
  history.replaceState(null, "", here(changes));
  window.dispatchEvent(new Event("hashchange"));
}

/** useParameter returns the `value` and `onInput` of a control whose state is in the address. */
export function useParameter(key) {
  const { parameters } = useRoute();
  return { value: parameters[key] ?? "", onInput: (value) => setParameters({ [key]: value }) };
}
