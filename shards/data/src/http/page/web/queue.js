// The view of one queue. Nothing that it asks for takes a lease. `traffic`, `holders`, `letters` and `messages` have the
// panels that need requests of their own.

/** @import { DurableGroup, DurableQueue, EphemeralDepth, Kind, Page, Timer, Unfinished } from "./answers.js" */
/** @import { Address } from "./links.js" */

import { proposeLetterRetention, proposePause, proposeSeek } from "./actions.js";
import { asApiError, get, path } from "./api.js";
import { Figures, addRemark, byId, element, isSelected, setText } from "./dom.js";
import * as format from "./format.js";
import { watchKafkaMembers, watchLeases } from "./holders.js";
import { watchErrors } from "./letters.js";
import { linkToQueue } from "./links.js";
import { MessageList } from "./messages.js";
import { Table } from "./table.js";
import { watchTraffic } from "./traffic.js";
import { clearTrends } from "./trends.js";
import { Watch } from "./watch.js";

/** @typedef {{name: string, tag: string, lag: number, ageMs: number | null, isKafka?: boolean, isPaused?: boolean}} Group */
/** @typedef {{name: string, pending: number}} Partition */
/**
 * @typedef {object} Reading
 * @property {Kind} kind
 * @property {string} [id] That of a durable queue.
 * @property {string[][]} totals
 * @property {Group[]} groups
 * @property {Partition[]} partitions
 * @property {Page<Timer>} [timers]
 * @property {Record<string, unknown>} [options] Missing if the reader may not see them, or the broker lacks them.
 * @property {Record<string, string>} [ineffective] Why some of those have no effect.
 * @property {string} problem
 */

const ROWS_MAX = 100;

const view = byId("queue");
const totals = new Figures(byId("queue-totals"));
const groupsRemark = addRemark(byId("queue-groups"));
const partitionsRemark = addRemark(byId("queue-partitions"));
const options = new Figures(byId("queue-options").appendChild(element("dl", "options")));

/** @type {Table<Group & {address: Address}>} */
const groups = new Table(byId("queue-groups"), {
  key: (row) => [row.name],
  columns: [
    { title: "Group", style: "name", text: (row) => format.group(row.name), tag: groupTag },
    { title: "Lag", style: "number", text: (row) => format.shortCount(row.lag) },
    {
      title: "Oldest",
      style: "number durable-only",
      // The broker gives whole seconds here.
      text: (row) => (row.ageMs === 0 ? "< 1 s" : format.age(row.ageMs)),
    },
    { title: "Action", style: "action durable-only", text: () => "Seek", act: (row) => proposeSeek(row.address, row) },
  ],
});

/** @type {Table<Partition>} */
const partitions = new Table(byId("queue-partitions"), {
  key: (row) => [row.name],
  columns: [
    { title: "Partition", style: "name", text: (row) => row.name },
    { title: "Pending", style: "number", text: (row) => format.shortCount(row.pending) },
  ],
});

const timersRemark = addRemark(byId("queue-timers"));

/** @type {Table<Timer>} */
const timers = new Table(byId("queue-timers"), {
  key: (row) => [row.timerKey],
  columns: [
    { title: "Key", style: "name", text: (row) => row.timerKey },
    { title: "Partition", style: "name wide", text: (row) => row.partition },
    {
      title: "Last error",
      style: "lines wide",
      text: (row) => row.lastError ?? format.NONE,
      tone: (row) => (row.attempts > 0 ? "warning" : "faint"),
    },
    { title: "Fires at", style: "date", text: (row) => format.clock(Date.parse(row.deliverAt)) },
  ],
});

// Without `from`, the list would end an hour ago. Dead letters always come in envelopes, so messages do too.
const MESSAGE_QUERY = { from: "1970-01-01T00:00:00Z", kafka: "envelope" };
const lists = [
  new MessageList(byId("queue-messages"), "messages", MESSAGE_QUERY, "The queue holds no messages."),
  new MessageList(byId("queue-letters"), "dlq", {}, "There are no dead letters."),
];

/** The groups of the open queue, the furthest behind first. @type {Group[]} */
let knownGroups = [];

const counts = new Watch(view, {
  read,
  show: showReading,
  explain: ({ status, message }) => (status === 404 ? "There is no such queue" : message),
});
const traffic = watchTraffic();
const durablePanels = [
  watchLeases(),
  watchKafkaMembers(() => knownGroups.filter(({ isKafka }) => isKafka).map(({ name }) => name)),
  watchErrors(() => knownGroups.slice(0, ROWS_MAX).map(({ name }) => name)),
];

/** @param {Group} group */
function groupTag({ isKafka, isPaused, tag }) {
  return [isKafka && "Kafka", isPaused && "paused", tag].filter(Boolean).join(", ");
}

/** Shows the buttons beside the titles of panels. @param {Reading} reading @param {Address} address */
function offerActions({ id = "", groups, options }, address) {
  /** @param {string} button @param {boolean} applies @param {() => void} onclick */
  const offer = (button, applies, onclick) => Object.assign(byId(button), { hidden: !id || !applies, onclick });
  for (const pauses of [true, false]) {
    const names = groups.filter(({ isPaused }) => !isPaused === pauses).map(({ name }) => name);
    offer(pauses ? "pause-group" : "resume-group", names.length > 0, () => proposePause(address, names, pauses));
  }
  const retentionS = options?.deadLetterRetentionSeconds;
  offer("expire-letters", retentionS !== undefined, () => proposeLetterRetention(address, id, Number(retentionS)));
}

/** Shows a queue, or none. @param {Address | null} address */
export function showQueue(address) {
  view.hidden = address === null;
  delete view.dataset.kind;
  totals.clear();
  clearTrends();
  for (const id of ["queue-options", "pause-group", "resume-group", "expire-letters"]) byId(id).hidden = true;
  setText(byId("queue-name"), address?.name ?? "");
  setText(byId("queue-kind"), "");
  for (const panel of durablePanels) panel.open(null);
  traffic.open(address?.kind ? address : null);
  counts.open(address);
}

/** Starts the panels that had to wait for the first reading. @param {Address} address @param {Kind} kind */
function openPanels(address, kind) {
  const hadKind = address.kind !== null;
  view.dataset.kind = address.kind = kind;
  history.replaceState(null, "", linkToQueue(address));
  if (!hadKind) traffic.open(address);
  if (kind === "durable") for (const panel of [...durablePanels, ...lists]) panel.open(address);
}

/** @param {Reading} reading @param {Address} address */
function showReading(reading, address) {
  knownGroups = reading.groups.sort((one, other) => other.lag - one.lag);
  if (!view.dataset.kind) openPanels(address, reading.kind);
  offerActions(reading, address);
  byId("queue-members").hidden = !knownGroups.some(({ isKafka }) => isKafka);
  const tenant = address.tenant ? ` of tenant ${address.tenant}` : "";
  setText(byId("queue-kind"), `${reading.kind} queue${tenant}, as of ${format.clock(Date.now())}`);
  for (const [label, text] of reading.totals) totals.set(label, text);
  reading.partitions.sort((one, other) => other.pending - one.pending);
  groups.show(knownGroups.slice(0, ROWS_MAX).map((group) => ({ ...group, address })), "No group has read this queue.");
  partitions.show(reading.partitions.slice(0, ROWS_MAX), "No partitions.");
  /** @param {unknown[]} rows */
  const listed = (rows) => (rows.length > ROWS_MAX ? `${ROWS_MAX} of ${format.count(rows.length)}, ` : "");
  setText(groupsRemark, `${listed(reading.groups)}largest lag first`);
  setText(partitionsRemark, `${listed(reading.partitions)}fullest first`);
  byId("queue-timers").hidden = !reading.timers?.rows.length;
  timers.show(reading.timers?.rows ?? [], "");
  setText(timersRemark, reading.timers?.truncated ? `the first ${ROWS_MAX} by key` : "by key");
  if (reading.options) showOptions(Object.entries(reading.options).flatMap(flattened), reading.ineffective ?? {});
  return reading.problem;
}

/** An option, or each member of one that has several. @param {[string, unknown]} option @returns {[string, unknown][]} */
function flattened([name, value]) {
  if (typeof value !== "object" || value === null) return [[name, value]];
  return Object.entries(value).map(([inner, value]) => [`${name}.${inner}`, value]);
}

/** @param {[name: string, value: unknown][]} entries @param {Record<string, string>} ineffective */
function showOptions(entries, ineffective) {
  byId("queue-options").hidden = false;
  // An option that was unset is no longer listed.
  if (!isSelected(byId("queue-options"))) options.clear();
  for (const [name, value] of entries.sort(([one], [other]) => one.localeCompare(other))) {
    const why = ineffective[name];
    const remark = why?.includes("no effect") ? why : `not in effect: ${why}`;
    options.set(name, why ? `${value} (${remark})` : String(value)).className = why ? "faint" : "";
  }
}

/** @param {Address} address @returns {Promise<Reading>} */
async function read(address) {
  if (address.kind === "ephemeral") return readEphemeral(address);
  try {
    return await readDurable(address);
  } catch (error) {
    if (address.kind) throw error;
    return readEphemeral(address).catch(() => Promise.reject(error));
  }
}

/** @param {Address} address @returns {Promise<Reading>} */
async function readEphemeral({ name, tenant }) {
  /** @type {[EphemeralDepth, Reading["options"]]} */
  const [depth, options] = await Promise.all([
    get(path`ephemeral/queues/${name}/depth`, { query: { cluster: "true" }, tenant }),
    readEphemeralOptions(name, tenant),
  ]);
  return {
    kind: "ephemeral",
    options,
    totals: [
      ["Pending", format.count(depth.pending)],
      ["In memory", format.size(depth.bytes)],
      ["Partitions", format.count(depth.partitions.length)],
    ],
    groups: depth.groups.map(({ group, pending, skipped }) => ({
      name: group,
      tag: skipped > 0 ? `${format.count(skipped)} skipped` : "",
      lag: pending,
      ageMs: null,
    })),
    partitions: depth.partitions.map(({ partition, pending }) => ({ name: partition, pending })),
    problem: format.lacking(depth.failed.map(({ node }) => node)),
  };
}

/** No route shows one such queue, but the list can begin just before it. @param {string} name @param {string | null} tenant */
async function readEphemeralOptions(name, tenant) {
  const after = name.replace(/.$/su, (last) => String.fromCodePoint(Math.max((last.codePointAt(0) ?? 0) - 1, 0), 0x10ffff));
  /** @type {{queues: {queue: string, options?: Reading["options"]}[]} | null} */
  const list = await get("ephemeral/queues", { query: { after, limit: "10" }, tenant }).catch(() => null);
  return list?.queues.find(({ queue }) => queue === name)?.options;
}

/** @param {Address} address @returns {Promise<Reading>} */
async function readDurable({ name, tenant }) {
  /** @type {Page<Timer>} */
  const timers = await get(path`timers/${name}`, { query: { limit: String(ROWS_MAX) }, tenant }).catch((error) => {
    // Timers need Read, but the counts only Describe.
    if (asApiError(error).status !== 403) throw error;
    return { rows: [], truncated: false };
  });
  /** @type {DurableQueue} */
  let queue;
  try {
    queue = await get(path`resources/queues/${name}`, { tenant });
  } catch (error) {
    if (timers.rows.length === 0 || asApiError(error).status !== 404) throw error;
    const problem = "The queue does not exist yet. The first timer that fires makes it.";
    return { kind: "durable", totals: [["Pending", "0"]], groups: [], partitions: [], timers, problem };
  }
  // A page of this list ends with a whole queue. This one begins before the queue's first partition.
  /** @type {DurableGroup[]} */
  const sums = await get("consumer-groups", { query: { after: `0:${name}`, limit: "1" }, tenant });
  const full = sums
    .filter((sum) => sum.queueName === name && sum.unfinished?.fullPartitions)
    .map((sum) => format.group(sum.name))
    .join(", ");
  return {
    kind: "durable",
    id: queue.id,
    totals: [
      ["Pending", format.count(queue.totals.pending)],
      ["Leased", format.count(queue.totals.processing)],
      ...waitingTotals(queue.totals.unfinished),
      ["Dead letters", format.count(queue.totals.deadLetter)],
      ["Stored messages", format.count(queue.totals.total)],
      ["Stored size", format.size(queue.retainedBytes)],
      ["Partitions", format.count(queue.partitions.length)],
    ],
    groups: sums
      .filter(({ queueName }) => queueName === name)
      .map((sum) => ({
        name: sum.name,
        tag: "",
        isKafka: sum.kind === "kafka",
        isPaused: sum.paused,
        lag: sum.totalLag,
        ageMs: sum.totalLag > 0 ? sum.maxTimeLag * 1000 : null,
      })),
    partitions: queue.partitions.map(({ name, stats }) => ({ name, pending: stats.pending })),
    timers,
    options: queue.options && { ...queue.defaultOptions, ...queue.options },
    ineffective: queue.ineffectiveOptions,
    problem: full && `A partition has 2,000 unfinished messages, and delivers only retries to: ${full}.`,
  };
}

/** Figures that are shown once stay, so they have to return to 0. @param {Unfinished | undefined} unfinished */
function waitingTotals(unfinished) {
  if (!unfinished && !totals.has("Due")) return [];
  return [
    ["Delayed", format.count(unfinished?.delayed ?? 0)],
    ["Due", format.count(unfinished?.due ?? 0)],
  ];
}
