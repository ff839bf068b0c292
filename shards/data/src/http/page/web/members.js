// The brokers of a cluster, each with a link to its own view.

/** @import { Live, Member, Status } from "./answers.js" */

import { byId } from "./dom.js";
import { isCluster } from "./feed.js";
import * as format from "./format.js";
import { linkToBroker } from "./links.js";
import { Table } from "./table.js";

/** @type {Table<Member & {isOlder: boolean}>} */
const table = new Table(byId("members"), {
  key: (row) => [row.id],
  columns: [
    { title: "Broker", style: "name", text: (row) => row.id, link: linkToBroker },
    { title: "Address", style: "name faint wide", text: (row) => row.httpAddr || format.NONE },
    {
      title: "State",
      style: "role",
      text: ({ status, isOlder }) => status?.health ?? (isOlder ? "older release" : "no answer"),
      tone: ({ status, isOlder }) => (status?.health === "healthy" ? "good" : status || isOlder ? "warning" : "bad"),
    },
    column("Version", "kind faint wide", ({ version }) => version),
    column("Uptime", "number wide", ({ uptimeSeconds }) => format.uptime(uptimeSeconds)),
    column("Busiest core", "number wide", ({ cores }) => format.load(Math.max(...cores.map(({ load }) => load ?? 0)))),
    { title: "Requests/s", style: "number", text: (row) => format.compact(row.requestsPerSecond ?? null) },
    column("p99", "number", ({ latency }) => format.duration(latency.requests.p99Us)),
  ],
});

/** @param {string} title @param {string} style @param {(status: Status) => string} text */
function column(title, style, text) {
  return { title, style, text: (/** @type {Member} */ { status }) => (status ? text(status) : format.NONE) };
}

/** @param {Live} live */
export function showMembers(live) {
  const older = (live.missing ?? []).filter(({ reason }) => reason === "olderRelease").map(({ id }) => id);
  const rows = live.members.map((member) => ({ ...member, isOlder: older.includes(member.id) }));
  byId("members").hidden = !isCluster(live);
  table.show(rows, "");
}
