// The overview: what /api/v1/live says, as figures, charts and tables.

/** @import { Core, Live, LiveGroup, LiveQueue, LiveSla } from "./answers.js" */
/** @import { Point } from "./feed.js" */

import { Chart } from "./chart.js";
import { Figures, addRemark, byId, setText } from "./dom.js";
import * as format from "./format.js";
import { linkToQueue } from "./queue.js";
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

const SLA_TONES = { idle: "faint", kept: "good", unknown: "faint", burning: "warning", missed: "bad" };

const totals = new Figures(byId("totals"));
const charts = {
  requests: new Chart("requests", LATENCY),
  deliveries: new Chart("deliveries", LATENCY),
  rates: new Chart("rates", RATES),
};
const queuesRemark = addRemark(byId("queues"));
const groupsRemark = addRemark(byId("groups"));

/** @type {Table<LiveQueue>} */
const queues = new Table(byId("queues"), {
  key: (row) => [row.tenant, row.kind, row.name],
  columns: [
    { title: "Queue", style: "name", text: (row) => row.name, tag: tenantTag, link: linkToQueue },
    { title: "Kind", style: "kind faint wide", text: (row) => row.kind },
    { title: "Messages", style: "number", text: (row) => format.shortCount(row.messages) },
    oldestColumn(),
  ],
});

/** @type {Table<LiveGroup>} */
const groups = new Table(byId("groups"), {
  key: (row) => [row.tenant, row.kind, row.queue, row.group],
  columns: [
    { title: "Group", style: "name", text: (row) => format.group(row.group) },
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
    { title: "State", style: "kind", text: (row) => row.state, tone: (row) => SLA_TONES[row.state] },
    { title: "In time, 1 h", style: "number wide", text: shareInTime },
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
      text: (row) => (row.load === null ? format.NONE : `${Math.round(row.load * 100)} %`),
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

/** @type {Table<Live["members"][number]>} */
const members = new Table(byId("members"), {
  key: (row) => [row.id],
  columns: [
    { title: "Broker", style: "name", text: (row) => row.id, tag: (row) => (row.isSelf ? "this one" : "") },
    { title: "Address", style: "name faint", text: (row) => row.httpAddr ?? format.NONE },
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

/** Rounded down, so that 100 % means all. @param {LiveSla} row */
function shareInTime({ last1h: { messages, missed }, overdue }) {
  const all = messages + (overdue ?? 0);
  return all === 0 ? format.NONE : `${Math.floor(((messages - missed) * 1e6) / all) / 1e4} %`;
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
  queues.show(live.queues, "No queues yet. The first push makes one.");
  groups.show(live.groups, "No consumer groups yet.");
  byId("slas").hidden = !live.slas?.length;
  slas.show(live.slas ?? [], "");
  cores.show(live.cores, "");
  members.show(live.members, "This broker runs alone.");
  refusals.show(live.refusals, "Nothing was refused since the start.");
  const listed = queueCount > live.queues.length ? `${live.queues.length} of ${format.count(queueCount)}, ` : "";
  const isStale = live.database.state === "disconnected";
  const counted = live.countedAtMs === null ? "" : `, counted at ${format.clock(live.countedAtMs)}`;
  setText(queuesRemark, isStale ? `durable ones are stale${counted}` : `${listed}oldest message first`);
  setText(groupsRemark, isStale ? `durable ones are stale${counted}` : "furthest behind first");
}

/** @param {Live} live */
function showTotals({ messages, queueCount, database, uptimeSeconds }) {
  totals.set("Pushed", format.count(messages.pushed));
  totals.set("Popped", format.count(messages.popped));
  totals.set("Durable queues", format.count(queueCount.durable));
  totals.set("Ephemeral queues", format.count(queueCount.ephemeral));
  const kind = database.kind === "postgres" ? "PostgreSQL" : "SQLite";
  const store = totals.set("Database", database.kind && database.state === "connected" ? kind : database.state);
  store.classList.toggle("bad", database.state !== "connected");
  totals.set("Uptime", format.duration(Math.max(uptimeSeconds, 1) * 1e6));
}

/** @param {Live} live @param {Point[]} points */
function showCharts({ latency, history }, points) {
  for (const topic of /** @type {const} */ (["requests", "deliveries"])) {
    const { count, p50Us, p99Us, p999Us } = latency[topic];
    const remark = `${format.compact(count)} in the last ${latency.windowSeconds} s`;
    charts[topic].show(points, [p50Us, p99Us, p999Us], remark);
  }
  const recent = points.slice(-RATE_POINTS);
  const means = RATES.lines.map(
    (_, line) => recent.reduce((sum, { rates }) => sum + (rates[line] ?? 0), 0) / Math.max(recent.length, 1),
  );
  charts.rates.show(points, means, `mean of the last ${(RATE_POINTS * history.stepMs) / 1000} s`);
}
