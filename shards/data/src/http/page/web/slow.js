// The slowest requests of /api/v1/slow, each with a bar of where its time went.

/** @import { Cause, Slow, SlowRequest } from "./answers.js" */

import { addRemark, byId, element, setText } from "./dom.js";
import * as format from "./format.js";
import { Table, bar } from "./table.js";

/** The names are those of `queen slow`. @type {[cause: Cause, colour: string, meaning: string][]} */
const CAUSES = [
  ["turn", "amber", "waiting for its turn"],
  ["work", "violet", "its own work"],
  ["lane", "teal", "another core"],
  ["store", "blue", "the database"],
  ["socket", "green", "the client's connection"],
  ["kernel", "pink", "another program ran"],
  ["peer", "grey", "another broker"],
];

const panel = byId("slow");
const remark = addRemark(panel);

/** @type {Table<SlowRequest>} */
const table = new Table(panel, {
  key: (row) => [row.serverId, row.atMs, row.shard, row.route, row.totalUs],
  foldedRows: 12,
  columns: [
    { title: "At", style: "time faint wide", text: (row) => format.timeOfDay(row.atMs) },
    { title: "Broker", style: "name faint wide cluster-only", text: (row) => row.serverId ?? "" },
    {
      title: "Request",
      style: "name",
      text: (row) => row.route,
      tag: (row) => (row.protocol === "http" ? "" : format.protocol(row.protocol)),
    },
    { title: "Queue", style: "name wide", text: (row) => row.queue ?? format.NONE },
    { title: "Size", style: "number faint wide", text: (row) => format.size(row.bytes) },
    { title: "Took", style: "number short", text: (row) => format.duration(row.totalUs) },
    {
      title: "Time went to",
      style: "parts",
      text: (row) => row.cause,
      tag: (row) => `${Math.round(shareOf(row, row.cause) * 100)} %`,
      picture: partsBar,
    },
  ],
});

const key = element(
  "ul",
  "key",
  ...CAUSES.map(([cause, colour, meaning]) => element("li", colour, element("b", "", cause), ` ${meaning}`)),
);
key.hidden = true;
panel.append(key);

/** @param {SlowRequest} row @param {Cause} cause */
function shareOf(row, cause) {
  return row.partsUs[cause] / Math.max(row.totalUs, 1);
}

/** @param {SlowRequest} row */
function partsBar(row) {
  const parts = CAUSES.filter(([cause]) => row.partsUs[cause] > 0).map(([cause, style]) => ({
    share: shareOf(row, cause),
    style,
    title: `${cause} ${format.duration(row.partsUs[cause])}`,
  }));
  return Object.assign(bar(parts), { role: "img", ariaLabel: parts.map(({ title }) => title).join(", ") });
}

/** @param {Slow} slow */
export function showSlow({ requests, windowSeconds, thresholdUs }) {
  const span = `the last ${format.duration(windowSeconds * 1e6)}`;
  table.show(requests, `No request took more than ${format.duration(thresholdUs)} in ${span}.`);
  setText(remark, `of ${span}`);
  key.hidden = requests.length === 0;
}

export function clearSlow() {
  table.show([], "Loading…");
}

/** @param {string} message */
export function showSlowProblem(message) {
  setText(remark, `stale: ${message}`);
}
