// The view of one queue, and its address in the fragment of the URL. Nothing that it asks for takes a lease.

/** @import { DurableGroup, DurableQueue, EphemeralDepth, Kind, Page, Timer } from "./answers.js" */

import { ApiError, asApiError, get } from "./api.js";
import { Figures, addRemark, byId, replaceText, setText } from "./dom.js";
import * as format from "./format.js";
import { MessageList } from "./messages.js";
import { Poller } from "./poller.js";
import { Table } from "./table.js";

/** @typedef {{name: string, kind: Kind | null, tenant: string | null}} Address Without a kind, either will do. */
/** @typedef {{name: string, tag: string, lag: number, ageMs: number | null}} Group */
/** @typedef {{name: string, pending: number}} Partition */
/**
 * @typedef {object} Reading
 * @property {Kind} kind
 * @property {string[][]} totals
 * @property {Group[]} groups
 * @property {Partition[]} partitions
 * @property {Page<Timer>} [timers]
 * @property {string} problem
 */

const PAUSE_MS_MIN = 5000;
const PAUSE_MS_MAX = 120_000;

/** The pause is this many times as long as the reading took, so that a huge queue is counted less often. */
const PAUSE_FACTOR = 20;

const ROWS_MAX = 100;

const view = byId("queue");
const problem = byId("queue-problem");
const totals = new Figures(byId("queue-totals"));
const groupsRemark = addRemark(byId("queue-groups"));
const partitionsRemark = addRemark(byId("queue-partitions"));
const poller = new Poller(refresh);

/** @type {Table<Group>} */
const groups = new Table(byId("queue-groups"), {
  key: (row) => [row.name],
  columns: [
    { title: "Group", style: "name", text: (row) => format.group(row.name), tag: (row) => row.tag },
    { title: "Lag", style: "number", text: (row) => format.shortCount(row.lag) },
    {
      title: "Oldest",
      style: "number durable-only",
      // The broker gives whole seconds here.
      text: (row) => (row.ageMs === 0 ? "< 1 s" : format.age(row.ageMs)),
    },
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
      style: "name wide",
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

/** @type {Address | null} */
let shown = null;

/** @param {Address} address */
export function linkToQueue({ name, kind, tenant }) {
  return `#${new URLSearchParams({ queue: name, ...(kind && { kind }), ...(tenant && { tenant }) })}`;
}

/** @param {string} fragment @returns {Address | null} */
export function addressIn(fragment) {
  const { queue, kind, tenant } = Object.fromEntries(new URLSearchParams(fragment.slice(1)));
  if (!queue) return null;
  return { name: queue, kind: kind === "durable" || kind === "ephemeral" ? kind : null, tenant: tenant || null };
}

/** Shows a queue, or none. @param {Address | null} address */
export function showQueue(address) {
  shown = address;
  view.hidden = address === null;
  if (!address) return;
  getSelection()?.removeAllRanges();
  delete view.dataset.kind;
  view.classList.remove("stale");
  totals.clear();
  replaceText(problem, "");
  setText(byId("queue-name"), address.name);
  setText(byId("queue-kind"), "");
  poller.wake();
}

async function refresh() {
  const address = shown;
  if (!address) return null;
  const startedMs = performance.now();
  try {
    const reading = await read(address);
    if (address === shown) showReading(address, reading);
  } catch (error) {
    const failure = asApiError(error);
    if (address === shown) showFailure(failure);
    // Asking again would only add to the broker's refusals. A new token opens the view anew.
    return failure.status >= 400 && failure.status < 500 ? null : PAUSE_MS_MIN;
  }
  return Math.min(Math.max((performance.now() - startedMs) * PAUSE_FACTOR, PAUSE_MS_MIN), PAUSE_MS_MAX);
}

/** @param {Address} address @param {Reading} reading */
function showReading(address, reading) {
  if (!view.dataset.kind) {
    view.dataset.kind = address.kind = reading.kind;
    history.replaceState(null, "", linkToQueue(address));
    if (reading.kind === "durable") lists.forEach((list) => list.open(address));
  }
  view.classList.remove("stale");
  const tenant = address.tenant ? ` of tenant ${address.tenant}` : "";
  setText(byId("queue-kind"), `${reading.kind} queue${tenant}, as of ${format.clock(Date.now())}`);
  replaceText(problem, reading.problem);
  for (const [label, text] of reading.totals) totals.set(label, text);
  reading.groups.sort((one, other) => other.lag - one.lag);
  reading.partitions.sort((one, other) => other.pending - one.pending);
  groups.show(reading.groups.slice(0, ROWS_MAX), "No group has read this queue.");
  partitions.show(reading.partitions.slice(0, ROWS_MAX), "No partitions.");
  /** @param {unknown[]} rows */
  const listed = (rows) => (rows.length > ROWS_MAX ? `${ROWS_MAX} of ${format.count(rows.length)}, ` : "");
  setText(groupsRemark, `${listed(reading.groups)}largest lag first`);
  setText(partitionsRemark, `${listed(reading.partitions)}fullest first`);
  byId("queue-timers").hidden = !reading.timers?.rows.length;
  timers.show(reading.timers?.rows ?? [], "");
  setText(timersRemark, reading.timers?.truncated ? `the first ${ROWS_MAX} by key` : "by key");
}

/** @param {ApiError} failure */
function showFailure({ status, message }) {
  const stale = view.dataset.kind ? " The figures are stale." : "";
  view.classList.add("stale");
  replaceText(problem, `${status === 404 ? "There is no such queue" : message}.${stale}`);
}

/** @param {Address} address @returns {Promise<Reading>} */
async function read(address) {
  if (/^\.\.?$/.test(address.name)) throw new ApiError(400, "", "A browser cannot put this name into a path");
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
  /** @type {EphemeralDepth} */
  const depth = await get(`ephemeral/queues/${encodeURIComponent(name)}/depth`, { query: { cluster: "true" }, tenant });
  const missing = depth.failed.map(({ node }) => node).join(", ");
  return {
    kind: "ephemeral",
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
    problem: missing && `These figures lack the brokers that did not answer: ${missing}.`,
  };
}

/** @param {Address} address @returns {Promise<Reading>} */
async function readDurable({ name, tenant }) {
  /** @type {Page<Timer>} */
  const timers = await get(`timers/${encodeURIComponent(name)}`, { query: { limit: String(ROWS_MAX) }, tenant });
  /** @type {DurableQueue} */
  let queue;
  try {
    queue = await get(`resources/queues/${encodeURIComponent(name)}`, { tenant });
  } catch (error) {
    if (timers.rows.length === 0 || asApiError(error).status !== 404) throw error;
    const problem = "The queue does not exist yet. The first timer that fires makes it.";
    return { kind: "durable", totals: [["Pending", "0"]], groups: [], partitions: [], timers, problem };
  }
  // A page of this list ends with a whole queue. This one begins before the queue's first partition.
  /** @type {DurableGroup[]} */
  const sums = await get("consumer-groups", { query: { after: `0:${name}`, limit: "1" }, tenant });
  return {
    kind: "durable",
    totals: [
      ["Pending", format.count(queue.totals.pending)],
      ["Leased", format.count(queue.totals.processing)],
      ["Dead letters", format.count(queue.totals.deadLetter)],
      ["Stored messages", format.count(queue.totals.total)],
      ["Stored size", format.size(queue.retainedBytes)],
      ["Partitions", format.count(queue.partitions.length)],
    ],
    groups: sums
      .filter(({ queueName }) => queueName === name)
      .map((sum) => ({
        name: sum.name,
        tag: sum.kind === "kafka" ? "Kafka" : "",
        lag: sum.totalLag,
        ageMs: sum.totalLag > 0 ? sum.maxTimeLag * 1000 : null,
      })),
    partitions: queue.partitions.map(({ name, stats }) => ({ name, pending: stats.pending })),
    timers,
    problem: "",
  };
}
