// The actions on a queue: what each tells the reader, and its request. The broker decides who may do them.

/** @import { ErrorCount, ErrorCounts, Lease, Redriven } from "./answers.js" */
/** @import { Address } from "./links.js" */

import { path, post } from "./api.js";
import { propose } from "./dialog.js";
import { element } from "./dom.js";
import * as format from "./format.js";

const UNITS_S = { Days: 86_400, Hours: 3600, Minutes: 60, Seconds: 1 };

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
  const held = lease.partitions.filter((partition) => partition.messages > 0);
  const letter = select([["", "None"], ...held.map(({ partition }, at) => [String(at), `The first message in ${partition}`])]);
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
    fields: held.length > 0 ? [["Dead letter", letter]] : [],
    effect: () =>
      (letter.value ? "That message will become a dead letter. " : "") +
      `${format.counted(messages - (letter.value ? 1 : 0), "message")} will be delivered again. ` +
      "If the worker is still running, its acks will be refused, and its work may be done twice.",
    async run() {
      const route = path`consumer-groups/${group}/queues/${address.name}/leases/${id}/release`;
      const chosen = letter.value ? held[Number(letter.value)] : null;
      const body = chosen ? { dlq: true, partition: chosen.partition, firstOffset: chosen.firstOffset } : {};
      const done = await post(route, body, address.tenant);
      if (!done.released) return "The lease had already ended or changed. Nothing was released.";
      const released = `Released ${format.counted(done.messages, "message")}.`;
      if (!chosen) return released;
      if (done.deadLetter) return `${released} Offset ${done.deadLetter.offset} is a dead letter.`;
      const cause = done.deadLetter === null ? "the message was gone" : "the broker that answered runs an older release";
      return `${released} No dead letter was made, because ${cause}.`;
    },
  });
}

/** @param {Address} address @param {string[]} groups @param {boolean} pauses Otherwise it resumes. */
export function proposePause(address, groups, pauses) {
  const group = select(groups.map((name) => [name, format.group(name)]));
  const verb = pauses ? "Pause" : "Resume";
  propose({
    title: `${verb} a group?`,
    verb,
    facts: queueFacts(address),
    fields: [["Group", group]],
    effect: () =>
      pauses
        ? "The group will get no messages of this queue until it is resumed. Its workers can still ack what they hold."
        : "The group will get this queue's messages again.",
    async run() {
      await post(path`consumer-groups/${group.value}/queues/${address.name}/${verb.toLowerCase()}`, {}, address.tenant);
      return `${verb}d ${format.group(group.value)}.`;
    },
  });
}

/** @param {Address} address @param {string} queueId @param {number} currentS The queue's `deadLetterRetentionSeconds`. */
export function proposeLetterRetention(address, queueId, currentS) {
  const unit = select([["0", "Never"], ...Object.entries(UNITS_S).map(([name, seconds]) => [String(seconds), name])]);
  const count = Object.assign(element("input"), { type: "number", min: "1", required: true });
  const unitS = currentS && (Object.values(UNITS_S).find((seconds) => currentS % seconds === 0) ?? 1);
  Object.assign(unit, { value: String(unitS), oninput: () => (count.disabled = unit.value === "0") });
  Object.assign(count, { value: String(unitS ? currentS / unitS : 7), disabled: !unitS });
  const wantedS = () => Number(count.value) * Number(unit.value);
  propose({
    title: "Let dead letters expire?",
    verb: "Save",
    facts: queueFacts(address),
    fields: [
      ["Expire after", unit],
      ["How many", count],
    ],
    effect: () =>
      wantedS() > 0
        ? `Dead letters will be deleted for good ${format.counted(wantedS(), "second")} after their failure, also the present ones.`
        : "Dead letters will stay until somebody redrives or deletes them.",
    async run() {
      const body = { queue: address.name, ifQueueId: queueId, options: { deadLetterRetentionSeconds: wantedS() } };
      const { options } = await post("configure", body, address.tenant);
      const isIgnored = "leaseTime" in options && (options.deadLetterRetentionSeconds ?? 0) !== wantedS();
      return isIgnored ? "Nothing was changed, because the broker that answered runs an older release." : "Saved.";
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
