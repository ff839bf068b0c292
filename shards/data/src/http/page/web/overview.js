// The overview: what /api/v1/live says, as figures, charts and tables.

/** @import { Core, Live, LiveGroup, LiveQueue, LiveSla } from "./answers.js" */
/** @import { Point } from "./feed.js" */

import { Chart } from "./chart.js";
import { Figures, addRemark, byId, element, setText } from "./dom.js";
import { brokersOf, isCluster } from "./feed.js";
import * as format from "./format.js";
import { linkToQueue } from "./links.js";
import { Table, bar } from "./table.js";

/** From this age on a waiting message is highlighted. */
const OLD_MS = 60_000;

/** From this load on a core is highlighted. */
const BUSY = 0.8;

/** The current rates are the mean of this many points. */
const RATE_POINTS = 5;

/** @type {import("./chart.js").Options} */
const LATENCY = {
  lines: [
    ["p50", "teal"],
    ["p99", "violet"],
    ["p99.9", "amber"],
  ],
  format: format.duration,
  isLogarithmic: true,
};

/** @type {import("./chart.js").Options} */
const RATES = {
  lines: [
    ["HTTP", "blue"],
    ["Kafka", "pink"],
    ["Rembus", "green"],
  ],
  format: format.compact,
  isLogarithmic: false,
};

const totals = new Figures(byId("totals"));
const TIMED = /** @type {const} */ (["requests", "durableDeliveries", "ephemeralDeliveries", "storeCommits", "storeReads"]);
const latencyCharts = TIMED.map((topic) => ({ topic, chart: new Chart(topic, LATENCY) }));
const ratesChart = new Chart("rates", RATES);
const requestsByKind = byId("requests").appendChild(element("p", "peak"));
const queuesRemark = addRemark(byId("queues"));
const groupsRemark = addRemark(byId("groups"));

/** @type {Table<LiveQueue & {isRefusing: boolean}>} */
const queues = new Table(byId("queues"), {
  key: (row) => [row.tenant, row.kind, row.name],
  columns: [
    { title: "Queue", style: "name", text: (row) => row.name, tag: tenantTag, link: linkToQueue },
    { title: "Kind", style: "kind faint wide", text: (row) => row.kind },
    {
      title: "Messages",
      style: "number",
      text: (row) => format.shortCount(row.messages),
      tag: (row) => (row.isRefusing ? "full" : ""),
      tone: (row) => (row.isRefusing ? "bad" : ""),
    },
    oldestColumn(),
  ],
});

/** @type {Table<LiveGroup>} */
const groups = new Table(byId("groups"), {
  key: (row) => [row.tenant, row.kind, row.queue, row.group],
  columns: [
    { title: "Group", style: "name", text: (row) => format.group(row.group), tag: (row) => (row.paused ? "paused" : "") },
    {
      title: "Queue",
      style: "name",
      text: (row) => row.queue,
      tag: tenantTag,
      link: (row) => linkToQueue({ ...row, name: row.queue }),
    },
    {
      title: "Dead letters",
      style: "number wide",
      text: (row) => format.shortCount(row.deadLetters || null),
      tone: (row) => (row.deadLetters ? "warning" : "faint"),
    },
    { title: "Lag", style: "number", text: (row) => format.shortCount(row.lag) },
    oldestColumn(),
  ],
});

setText(addRemark(byId("slas")), "a burn rate above 1 exceeds the error budget");

/** @type {Table<LiveSla>} */
const slas = new Table(byId("slas"), {
  key: (row) => [row.tenant, row.kind, row.name],
  columns: [
    { title: "Queue", style: "name", text: (row) => row.name, tag: tenantTag, link: linkToQueue },
    { title: "Target", style: "name faint wide", text: (row) => row.target },
    { title: "State", style: "kind", text: (row) => row.state, tone: (row) => format.SLA_TONES[row.state] },
    { title: "In time, 1 h", style: "number wide", text: format.shareInTime },
    { title: "Overdue", style: "number wide", text: (row) => format.shortCount(row.overdue) },
    burnColumn("Burn, 5 min", "last5m"),
    burnColumn("Burn, 1 h", "last1h"),
  ],
});

/** @type {Table<Core>} */
const cores = new Table(byId("cores"), {
  key: (row) => [row.role, row.shard],
  foldedRows: 16,
  columns: [
    {
      title: "Role",
      style: "role",
      text: (row) => (row.role === "data" ? `data ${row.shard}` : row.role),
      tag: placeOf,
    },
    {
      title: "Load",
      style: "load",
      text: (row) => format.load(row.load),
      picture: ({ load }) => bar([{ share: load ?? 0, style: (load ?? 0) >= BUSY ? "amber" : "violet" }]),
    },
    {
      title: "Stalls",
      style: "number short",
      text: (row) => format.compact(row.stalls),
      tone: (row) => (row.stalls ? "warning" : "faint"),
    },
    { title: "Clients", style: "number short", text: (row) => format.compact(row.connections) },
  ],
});

/** @type {Table<Live["refusals"][number]>} */
const refusals = new Table(byId("refusals"), {
  key: (row) => [row.protocol, row.code],
  foldedRows: 5,
  columns: [
    { title: "Reason", style: "name", text: (row) => row.code, tag: (row) => format.protocol(row.protocol) },
    {
      title: "Last min",
      style: "number",
      text: (row) => format.shortCount(row.lastMinute),
      tone: (row) => (row.lastMinute ? "warning" : "faint"),
    },
    { title: "Total", style: "number short", text: (row) => format.compact(row.total) },
  ],
});

/**
 * @template {LiveQueue | LiveGroup} Row
 * @returns {import("./table.js").Column<Row>}
 */
function oldestColumn() {
  return {
    title: "Oldest",
    style: "number",
    text: (row) => format.age(row.oldestAgeMs),
    tone: (row) => ((row.oldestAgeMs ?? 0) >= OLD_MS ? "warning" : ""),
  };
}

/** @param {string} title @param {"last5m" | "last1h"} span @returns {import("./table.js").Column<LiveSla>} */
function burnColumn(title, span) {
  return {
    title,
    style: "number",
    text: (row) => format.compact(row[span].burnRate),
    tone: (row) => (row[span].burnRate > 1 ? "warning" : ""),
  };
}

/** With few cores, the mesh and the store run inside a data shard. @param {Core} core */
function placeOf({ role, shard, cpu }) {
  if (role !== "data" && shard !== null) return `in data ${shard}`;
  return cpu === null ? "" : `CPU ${cpu}`;
}

/** Both ends of the UUID, since tenants may differ in one of them only. @param {{tenant: string | null}} row */
function tenantTag({ tenant }) {
  return tenant ? `${tenant.slice(0, 4)}…${tenant.slice(-4)}` : "";
}

/** @param {Live} live @param {Point[]} points */
export function showOverview(live, points) {
  const queueCount = (live.queueCount.durable ?? 0) + live.queueCount.ephemeral;
  showTotals(live);
  showCharts(live, points);
  const refusing = new Set(live.refusingQueues?.map(linkToQueue));
  const rows = live.queues.map((row) => ({ ...row, isRefusing: refusing.has(linkToQueue(row)) }));
  queues.show(rows, "No queues yet. The first push makes one.");
  groups.show(live.groups, "No consumer groups yet.");
  byId("slas").hidden = !live.slas?.length;
  slas.show(live.slas ?? [], "");
  cores.show(live.cores, "");
  byId("overview").classList.toggle("cluster", isCluster(live));
  refusals.show(live.refusals, "Nothing was refused since the start.");
  const listed = queueCount > live.queues.length ? `${live.queues.length} of ${format.count(queueCount)}, ` : "";
  const isStale = brokersOf(live).every(({ database }) => database.state === "disconnected");
  const counted = live.countedAtMs === null ? "" : `, counted at ${format.clock(live.countedAtMs)}`;
  setText(queuesRemark, isStale ? `durable ones are stale${counted}` : `${listed}oldest message first`);
  setText(groupsRemark, isStale ? `durable ones are stale${counted}` : "furthest behind first");
}

/** @param {Live} live */
function showTotals(live) {
  const { messages, queueCount, members } = live;
  const brokers = brokersOf(live);
  const { database } = brokers.find(({ database }) => database.state !== "connected") ?? brokers[0];
  if (totals.has("Brokers") !== isCluster(live)) totals.clear();
  totals.set("Pushed", format.count(messages.pushed));
  totals.set("Popped", format.count(messages.popped));
  totals.set("Durable queues", format.count(queueCount.durable));
  totals.set("Ephemeral queues", format.count(queueCount.ephemeral));
  const kind = database.kind === "postgres" ? "PostgreSQL" : "SQLite";
  const store = totals.set("Database", database.kind && database.state === "connected" ? kind : database.state);
  store.classList.toggle("bad", database.state !== "connected");
  if (isCluster(live)) {
    const reporting = totals.set("Brokers", `${brokers.length} of ${members.length}`);
    reporting.classList.toggle("warning", brokers.length < members.length);
  } else {
    totals.set("Uptime", format.uptime(live.uptimeSeconds));
  }
}

/** @param {Live} live @param {Point[]} points */
function showCharts({ latency, history }, points) {
  for (const { topic, chart } of latencyCharts) {
    const { count = null, p50Us = null, p99Us = null, p999Us = null } = latency[topic] ?? {};
    const remark = `${format.compact(count)} in the last ${latency.windowSeconds} s`;
    chart.show(points, [p50Us, p99Us, p999Us], remark);
  }
  const kinds = [latency.durableRequests, latency.ephemeralRequests];
  const [durable, ephemeral] = kinds.map((times) => format.duration(times?.p99Us ?? null));
  setText(requestsByKind, `p99 by kind: durable ${durable}, ephemeral ${ephemeral}`);
  const recent = points.slice(-RATE_POINTS);
  const means = RATES.lines.map(
    (_, line) => recent.reduce((sum, { rates }) => sum + (rates[line] ?? 0), 0) / Math.max(recent.length, 1),
  );
  ratesChart.show(points, means, `mean of the last ${(RATE_POINTS * history.stepMs) / 1000} s`);
}
