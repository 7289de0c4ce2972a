// The views, and their places in the navigation.

import { html, useContext } from "../base/lib.js";
import { Cluster, NotFound, Tabs } from "../parts/parts.js";
import { Clients } from "./clients.js";
import { Events } from "./events.js";
import { AllExports } from "./exports.js";
import { AllFailovers } from "./failovers.js";
import { ChooseExport } from "./files.js";
import { GroupView, Groups } from "./group.js";
import { Top } from "./load.js";
import { NodeView, Nodes } from "./node.js";
import { Overview } from "./overview.js";
import { BackupJobs, Mirrors, Schedules } from "./protection.js";
import { ClusterSettings, Notifications, Secrets, Users } from "./settings.js";
import { VolumeView, Volumes } from "./volume.js";

/** A page is at #/KEY. If it lists objects, `Detail` shows one of them at #/KEY/NAME/TAB. */
const page = (key, label, View, Detail) => ({ key, label, View, Detail, path: [key] });
const section = (label, ...pages) => ({ label, pages, path: pages[0].path });

export const sections = [
  section("Overview", page("", "Overview", Overview)),
  section(
    "Volumes",
    page("volumes", "Volumes", Volumes, VolumeView),
    page("exports", "Exports", AllExports),
    page("groups", "Failover groups", Groups, GroupView),
  ),
  section("Nodes", page("nodes", "Nodes", Nodes, NodeView)),
  section(
    "Protection",
    page("protection", "Snapshots", Schedules),
    page("backups", "Backups", BackupJobs),
    page("mirrors", "Mirrors", Mirrors),
    page("restore", "Restore a file", ChooseExport),
  ),
  section("Clients", page("clients", "Clients", Clients), page("load", "Load", Top)),
  section("Events", page("events", "Events", Events), page("failovers", "Failover reports", AllFailovers)),
  section(
    "Settings",
    page("settings", "Notifications", Notifications),
    page("users", "Users", Users),
    page("secrets", "Secrets and certificates", Secrets),
    page("cluster", "Cluster", ClusterSettings),
  ),
];

/** locate returns the `section` and the `page` with the given key, if there are any. */
export function locate(key) {
  const hasKey = (page) => page.key === key;
  const section = sections.find(({ pages }) => pages.some(hasKey));
  return { section, page: section?.pages.find(hasKey) };
}

export function View({ path: [key = "", name, tab] }) {
  const { status } = useContext(Cluster);
  const { section, page } = locate(key);
  if (!page) return html`<${NotFound} kind="view" name=${key} />`;
  if (name && page.Detail) return html`<${page.Detail} key=${name} name=${name} tab=${tab} />`;

  // Most clusters have no failover group, and their users need not learn what one is.
  const tabs = section.pages.filter((tab) => tab.key !== "groups" || tab === page || status.groups?.length > 0);
  return html`
    ${key && html`<h1>${section.label}</h1>`}
    ${tabs.length > 1 && html`<${Tabs} label="Tabs" tabs=${tabs} current=${page} />`}
    <${page.View} />
  `;
}
