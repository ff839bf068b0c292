// The dead letters of a durable queue, counted by error.

/** @import { ErrorCount, ErrorCounts } from "./answers.js" */

import { proposeRedrive } from "./actions.js";
import { get } from "./api.js";
import { addRemark, byId, setText } from "./dom.js";
import * as format from "./format.js";
import { Table } from "./table.js";
import { Watch } from "./watch.js";

const panel = byId("queue-errors");
const remark = addRemark(panel);

/** @type {Table<ErrorCount & {redrive: () => void}>} */
const table = new Table(panel, {
  key: (row) => [row.errorId],
  columns: [
    { title: "Error", style: "lines", text: format.error, tone: (row) => (row.error ? "" : "faint") },
    { title: "Letters", style: "number", text: (row) => format.shortCount(row.count) },
    { title: "Action", style: "action", text: () => "Redrive", act: (row) => row.redrive() },
  ],
});

/** @param {() => string[]} groups Those of the open queue. */
export function watchErrors(groups) {
  return new Watch(panel, {
    /** @returns {Promise<ErrorCounts>} */
    read: ({ name, tenant }) => get("dlq/errors", { query: { queue: name }, tenant }),
    show(counts, address) {
      const rows = counts.errors.map((row) => ({ ...row, redrive: () => proposeRedrive(address, row, counts, groups()) }));
      table.show(rows, "There are no dead letters.");
      setText(remark, counts.other > 0 ? `and ${format.count(counts.other)} with other errors` : "most frequent first");
      if (counts.next !== null) return `Only the first ${format.count(counts.counted)} letters were counted.`;
      return counts.exact ? "" : "There are so many different errors that these counts are lower bounds.";
    },
  });
}
