// Redrive, release and seek: what each tells the reader, and its request. The broker decides who may do them.

/** @import { ErrorCount, ErrorCounts, Lease, Redriven } from "./answers.js" */
/** @import { Address } from "./links.js" */

import { path, post } from "./api.js";
import { propose } from "./dialog.js";
import { element } from "./dom.js";
import * as format from "./format.js";

/** @param {Address} address */
function queueFacts({ name, tenant }) {
  return [["Queue", name], ...(tenant ? [["Tenant", tenant]] : [])];
}

/** @param {string[][]} choices The value and the label of each. */
function select(choices) {
  return element("select", "", ...choices.map(([value, label]) => Object.assign(element("option", "", label), { value })));
}

/** @param {Address} address @param {Lease} lease */
export function proposeRelease(address, lease) {
  const { id, group, holder, messages, takenAt } = lease;
  propose({
    title: "Release this lease?",
    verb: "Release",
    facts: [
      ...queueFacts(address),
      ["Group", format.group(group)],
      ["Partitions", format.partitions(lease)],
      ["Held by", format.holder(holder)],
      ["Since", format.clock(Date.parse(takenAt))],
    ],
    effect: () =>
      `${format.counted(messages, "message")} will be delivered again, and the group's cursor stays where it is. ` +
      "If the worker is still running, its acks will be refused, and its work may be done twice.",
    async run() {
      const route = path`consumer-groups/${group}/queues/${address.name}/leases/${id}/release`;
      const done = await post(route, {}, address.tenant);
      if (!done.released) return "The lease had already ended. Nothing was changed.";
      return `Released ${format.counted(done.messages, "message")}.`;
    },
  });
}

/** @param {Address} address @param {ErrorCount} row @param {ErrorCounts} counts @param {string[]} groups */
export function proposeRedrive(address, row, { start, next, exact }, groups) {
  const group = select([["", "All groups"], ...groups.map((name) => [name, `Only ${format.group(name)}`])]);
  const letters = `${next === null && exact ? "" : "At least "}${format.counted(row.count, "dead letter")}`;
  propose({
    title: "Redrive these dead letters?",
    verb: "Redrive",
    facts: [...queueFacts(address), ["Error", format.error(row), "lines"]],
    fields: groups.length > 1 ? [["Groups", group]] : [],
    effect: () =>
      group.value
        ? "This group's dead letters with this error will go back to the end of the queue. No other group gets them."
        : `${letters} will go back to the end of the queue. Every group gets the messages, even if it has processed them.`,
    async run(report, stop) {
      const only = group.value ? { consumerGroup: group.value, groupOnly: true } : {};
      const selection = { queue: address.name, errorId: row.errorId, ...only };
      // The cursor has the time of the count, so letters that the reader has not seen stay.
      let after = start;
      let total = 0;
      for (;;) {
        /** @type {Redriven} */
        const step = await post("dlq/redrive", { ...selection, after }, address.tenant);
        total += step.redriven;
        const done = `Redrove ${format.counted(total, "dead letter")}.`;
        if (!step.next) return done;
        if (stop.aborted) return `${done} Stopped before the rest.`;
        report(done);
        after = step.next;
      }
    },
  });
}

/** @param {Address} address @param {{name: string, lag: number}} group */
export function proposeSeek(address, { name, lag }) {
  const target = select([
    ["time", "A time"],
    ["start", "The start"],
    ["end", "The end"],
  ]);
  const time = Object.assign(element("input"), { type: "datetime-local", step: "1", required: true });
  time.max = "9999-01-01T00:00";
  target.addEventListener("input", () => (time.disabled = target.value !== "time"));
  const timestamp = () => new Date(target.value === "time" ? time.value : 0).toISOString();
  const move = () => {
    if (target.value === "end") return `skip all that it has not processed, now ${format.counted(lag, "message")}`;
    if (target.value === "start") return "get every stored message again";
    return `get all messages from ${time.validity.valid ? timestamp() : "that time"} on, and skip older ones`;
  };
  propose({
    title: "Move this group?",
    verb: "Seek",
    facts: [...queueFacts(address), ["Group", format.group(name)]],
    fields: [
      ["Move to", target],
      ["Local time", time],
    ],
    effect: () => `The group will ${move()}. This applies to all partitions, and revokes the group's leases.`,
    async run() {
      const body = target.value === "end" ? { toEnd: true } : { timestamp: timestamp() };
      const done = await post(path`consumer-groups/${name}/queues/${address.name}/seek`, body, address.tenant);
      return `Moved the group in ${format.counted(done.partitionsUpdated, "partition")}.`;
    },
  });
}
