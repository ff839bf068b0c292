// The charts of one queue. The brokers keep only its counters, so the charts begin when its view is opened.

/** @import { QueueCounts } from "./answers.js" */

import { Chart } from "./chart.js";
import { byId } from "./dom.js";
import { HISTORY_MS } from "./feed.js";
import * as format from "./format.js";

/** @type {[topic: string, options: import("./chart.js").Options][]} */
const TOPICS = [
  [
    "queue-rate",
    { lines: [["Pushed", "blue"], ["Delivered", "green"], ["Replied", "violet"]], format: format.compact, isLogarithmic: false },
  ],
  [
    "queue-latency",
    {
      lines: [["Delivery p99", "green"], ["Reply p50", "blue"], ["Reply p99", "violet"]],
      format: format.duration,
      isLogarithmic: true,
    },
  ],
  ["queue-failures", { lines: [["Failed calls", "pink"], ["Refused pushes", "amber"]], format: format.compact, isLogarithmic: false }],
];

const charts = TOPICS.map(([topic, options]) => ({ topic, chart: new Chart(topic, options) }));

/** @type {import("./chart.js").ChartPoint[]} */
let points = [];
/** @type {{counts: QueueCounts, timeMs: number, sources: string} | null} */
let last = null;

export function clearTrends() {
  [points, last] = [[], null];
  for (const { topic } of charts) byId(topic).hidden = true;
}

/** @param {QueueCounts} counts @param {string} sources Counts of other brokers cannot be compared. */
export function showTrends(counts, sources) {
  const timeMs = Date.now();
  if (last) {
    const point = { timeMs, ...between(last.counts, counts, (timeMs - last.timeMs) / 1000) };
    // A restart takes a broker's counts away.
    const isValid = sources === last.sources && [...point["queue-rate"], ...point["queue-failures"]].every((rate) => rate >= 0);
    if (isValid) points = [...points.filter((old) => old.timeMs > timeMs - HISTORY_MS), point];
  }
  last = { counts, timeMs, sources };
  for (const { topic, chart } of charts) {
    byId(topic).hidden = false;
    chart.show(points, /** @type {import("./answers.js").Series} */ (points.at(-1)?.[topic] ?? []), "since this view was opened");
  }
}

/** @param {QueueCounts} before @param {QueueCounts} now @param {number} seconds */
function between(before, now, seconds) {
  const [deliveries, replies] = /** @type {const} */ (["deliveries", "replies"]).map((name) =>
    now[name].map((count, bucket) => count - before[name][bucket]),
  );
  return {
    "queue-rate": [now.pushed - before.pushed, sum(deliveries), sum(replies)].map((count) => count / seconds),
    "queue-latency": [percentile(deliveries, now.boundsUs, 0.99), ...[0.5, 0.99].map((share) => percentile(replies, now.boundsUs, share))],
    "queue-failures": [now.failedCalls - before.failedCalls, now.refused - before.refused].map((count) => count / seconds),
  };
}

/** @param {number[]} counts */
function sum(counts) {
  return counts.reduce((total, count) => total + count, 0);
}

/** Estimates it within its bucket. @param {number[]} buckets @param {number[]} boundsUs @param {number} share */
function percentile(buckets, boundsUs, share) {
  let rank = sum(buckets) * share;
  for (const [bucket, count] of buckets.entries()) {
    const fromUs = boundsUs[bucket - 1] ?? 0;
    if (count > 0 && rank <= count) return fromUs + (((boundsUs[bucket] ?? fromUs) - fromUs) * rank) / count;
    rank -= count;
  }
  return null;
}
