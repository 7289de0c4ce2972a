// The buttons for the remedies of alerts.
//
// The node decides from its evidence what to advise, and marks the commands with backquotes. A
// button stands for exactly one of those commands, so the page never offers what the node has not
// advised. Commands that give up data without a majority, such as `holdfast recover`, have no
// button.

import { href } from "../base/route.js";
import { endMaintenance, finalizeUpgrade, testChannel } from "./cluster.js";
import { addNode, confirmOff, endStandby, replaceNode, reuseDisk } from "./nodes.js";
import { operateMirror, runBackup } from "./offsite.js";
import {
  checkVolume,
  editGroup,
  editVolume,
  moveGroup,
  moveVolume,
  repairVolume,
  retryGroup,
  switchGroup,
} from "./volumes.js";

/**
 * remedies lists the patterns of commands, each with a function from its matches to an action or a
 * link.
 */
function remedies(status, alert) {
  const named =
    (all, actionOf) =>
    (name, ...rest) => {
      const found = all?.find((item) => item.name === name);
      return found && actionOf(found, ...rest);
    };
  const node = (actionOf) => named(status.nodes, actionOf);
  const volume = (actionOf) => named(status.volumes, actionOf);
  const group = (actionOf) => named(status.groups, actionOf);
  const link = (label, ...path) => ({ label, href: href(path) });

  function changeSetting({ name }, flag, value) {
    const key = flag.replaceAll("-", "_");
    const isPlaceholder = /^[A-Z]+$/.test(value);
    const edit = editVolume(status, name, key);
    return {
      ...edit,
      label: `Change the ${edit.about.toLowerCase()}`,
      about: "",
      advised: !isPlaceholder && { [key]: value },
    };
  }
  return [
    [/^unstandby (\S+)$/, node(endStandby)],
    [
      /^node replace (\S+)$/,
      node((lost) => ({ ...replaceNode(status, lost), label: `Replace node ${lost.name} if it is lost`, about: "" })),
    ],
    [/^node confirm-off (\S+)$/, node(confirmOff)],
    [/^node add(?: --role (\w+))?$/, (role) => addNode(status, role)],
    [/^node disk add (\S+)$/, (disk) => alert.node && reuseDisk(alert.node, disk)],
    [/^node disk add /, () => alert.node && link("See the node's disks", "nodes", alert.node)],
    [/^node maintenance off$/, endMaintenance],
    [/^node finalize-upgrade$/, () => finalizeUpgrade(status)],
    [/^move (\S+)$/, volume((found) => moveVolume(status, found))],
    [/^move (\S+)$/, group(moveGroup)],
    [/^group retry (\S+)$/, group(retryGroup)],
    [/^group start (\S+)$/, group((found) => switchGroup(found, false))],
    [
      /^group set (\S+) --unmanaged=false$/,
      group((found) => ({ ...editGroup(found), label: "Manage it again", advised: { unmanaged: false } })),
    ],
    [/^volume set (\S+) --(size|reserve|copies|nodes|disk|audit-size|must-answer) (\S+)$/, volume(changeSetting)],
    [/^volume check (\S+)$/, volume(checkVolume)],
    [/^volume check (\S+) --repair(?: --wrong (?:NODE|(\S+)))?$/, volume(repairVolume)],
    [/^backup run (\S+)(?: (\w\S*))?( --full)?$/, volume(({ name }, job, full) => runBackup(name, job, Boolean(full)))],
    [/^mirror sync (\S+) (\/\S*)$/, volume(({ name }, path) => operateMirror(name, path, "sync"))],
    [/^alert test (\S+)$/, testChannel],
    [/^(?:quota \w+|export list) (\S+)/, volume(({ name }) => link("See the exports", "volumes", name, "exports"))],
    [/^snapshot remove (\S+)/, volume(({ name }) => link("See the snapshots", "volumes", name, "protection"))],
    [/^top\b/, () => link("See the load", "load")],
  ];
}

/**
 * remediesOf returns the actions and links for the commands that an alert advises, each with the
 * command as `advisedAs`.
 */
export function remediesOf(status, alert) {
  // The cause at the end of a remedy may quote a name that a client chose, so it is cut off.
  const advice = alert.names_cause ? alert.remedy.split(": ")[0] : alert.remedy;
  const commands = advice.split("`").filter((_, i) => i % 2 === 1);
  const known = remedies(status, alert);

  return commands.flatMap((line) =>
    known.flatMap(([pattern, remedyOf]) => {
      const match = pattern.exec(line.slice("holdfast ".length));
      const remedy = match && remedyOf(...match.slice(1));
      return remedy ? { ...remedy, advisedAs: line } : [];
    }),
  );
}
