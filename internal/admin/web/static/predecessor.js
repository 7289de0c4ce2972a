// A volume's switch from another NFS server.

import { html } from "./lib.js";
import { time } from "./format.js";
import { Name, Section, Table } from "./parts.js";

const stages = {
  copying: "Its files are being copied. It serves no clients until the switch has finished.",
  grace: "Its clients are reclaiming their locks.",
  switched: "Its clients use its file handles until they mount again.",
  withdrawn: "The switch was undone, so this volume serves no clients.",
};

export function Predecessor({ volume: { predecessor: p } }) {
  if (!stages[p?.stage]) return null;
  const clients = [
    ["Client", (c) => c.address],
    ["Last use of an old mount", (c) => (c.last ? time(c.last) : html`none since ${time(p.since)}`)],
  ];
  return html`<${Section} title="Old server">
    <p><${Name} text=${p.name} />: ${stages[p.stage]} Files with an old handle: ${p.files}.</p>
    ${p.clients && html`<${Table} label="List of the old server's clients" columns=${clients} rows=${p.clients} />`}
  <//>`;
}
