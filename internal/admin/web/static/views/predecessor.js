// A volume's switch from another NFS server.

import { html } from "../base/lib.js";
import { count, time } from "../base/format.js";
import { Act } from "../parts/dialog.js";
import { Name, Section } from "../parts/parts.js";
import { Table } from "../parts/table.js";
import { retireOldServer } from "../actions/volumes.js";

const stages = {
  copying: "Its files are being copied. It serves no clients until the switch has finished.",
  grace: "Its clients are reclaiming their locks.",
  switched: "Its clients use its file handles until they mount again.",
  withdrawn: "The switch was undone, so this volume serves no clients.",
};

export function Predecessor({ volume }) {
  const { name, stage, since, files = 0, clients } = volume.predecessor ?? {};
  if (!stages[stage]) return null;

  const columns = [
    { heading: "Client", cell: (client) => client.address },
    {
      heading: "Last use of an old mount",
      cell: (client) => (client.last ? time(client.last) : `none since ${time(since)}`),
    },
  ];
  const tools = stage === "switched" && html`<${Act} action=${retireOldServer(volume.name)} />`;
  return html`
    <${Section} title="Old server" tools=${tools}>
      <p><${Name} text=${name} />: ${stages[stage]} Old mounts can keep using ${count(files, "file")}.</p>
      ${clients && html`<${Table} label="List of the old server's clients" columns=${columns} rows=${clients} />`}
    <//>
  `;
}
