// Follows a cluster or one broker through the answers of /api/v1/live: joins their points into one history, and notices
// when the broker has restarted or an unrelated one answers at its address.

/** @import { History, Live, Percentiles, Series, Status, Timed } from "./answers.js" */

export const HISTORY_MS = 600_000;

/** Behind a load balancer the page stays with what it shows, unless only others have answered for this long. */
const SWITCH_AFTER_MS = 10_000;

/** The brokers of a cluster may disagree about the time by this much. */
const CLOCK_SKEW_MS = 5000;

/** @typedef {Timed | "rates"} Topic */
/** @typedef {{timeMs: number} & Record<Topic, Series>} Point */

/** Whether an answer is about several brokers. @param {Live} live */
export function isCluster({ cluster, members }) {
  return cluster === true && members.length > 1;
}

/** The reports of the brokers that an answer sums up. @param {Live} live @returns {Status[]} */
export function brokersOf(live) {
  const reports = isCluster(live) ? live.members.flatMap(({ status }) => status ?? []) : [];
  return reports.length > 0 ? reports : [live];
}

export class Feed {
  /** The answer that is shown. @type {Live | null} */
  live = null;
  /** Oldest first. @type {Point[]} */
  points = [];
  /** When the broker came back, if the page has seen it restart. @type {number | null} */
  restartedAtMs = null;
  /** When an unrelated broker last answered. @type {number | null} */
  otherAtMs = null;

  #hasFullHistory = false;
  /** On the clock of `performance.now`. */
  #switchAtMs = 0;

  /** @param {string | null} member The broker to follow, or null for the whole cluster. */
  constructor(member) {
    this.member = member;
    /** @type {Record<string, string>} */
    this.scope = member === null ? { cluster: "true" } : { member };
  }

  /** An older broker ignores the scope, and reports on itself. @param {{cluster?: boolean, serverId: string} | null} answer */
  isInScope = (answer) => (this.member === null ? answer?.cluster === true : answer?.serverId === this.member);

  /** The query for the next poll. @returns {Record<string, string>} */
  query() {
    const last = this.points.at(-1);
    return last && this.#hasFullHistory ? { ...this.scope, sinceMs: String(last.timeMs) } : this.scope;
  }

  /** After a failed poll, any broker is better than none. */
  noteFailure() {
    this.#switchAtMs = 0;
  }

  /** @param {Live} live The answer to `query()`. */
  add(live) {
    const before = this.live;
    const isFull = !("sinceMs" in this.query());
    let continues = before !== null;
    if (before && !hasSameSubject(before, live)) {
      const stays = performance.now() < this.#switchAtMs && this.isInScope(before);
      if (before.cluster === live.cluster) this.otherAtMs = live.nowMs;
      if (stays) return;
      this.restartedAtMs = null;
      continues = false;
    } else if (before && !isCluster(before) && !isCluster(live) && hasRestarted(before, live)) {
      this.restartedAtMs = live.nowMs - live.uptimeSeconds * 1000;
      continues = false;
    } else if (before && live.nowMs < before.nowMs - CLOCK_SKEW_MS) {
      // Its clock was set back.
      continues = false;
    }
    const kept = continues && !isFull ? this.points.filter(({ timeMs }) => timeMs > live.nowMs - HISTORY_MS) : [];
    this.points = kept.concat(pointsOf(live.history));
    this.#hasFullHistory = isFull || (continues && !hasRegainedMember(before, live));
    this.#switchAtMs = performance.now() + SWITCH_AFTER_MS;
    this.live = live;
  }
}

/** Whether two answers are about the same cluster or broker. @param {Live} before @param {Live} now */
function hasSameSubject(before, now) {
  if (before.cluster !== now.cluster) return false;
  const isKnown = now.cluster && now.members.some(({ id }) => before.members.some((member) => member.id === id));
  return isKnown || before.serverId === now.serverId;
}

/** Its share is absent from the points of the time in which it was missing. @param {Live | null} before @param {Live} now */
function hasRegainedMember(before, now) {
  return now.members.some(({ id, status }) => status && before?.missing?.some((member) => member.id === id));
}

/** @param {Live} before @param {Live} now */
function hasRestarted(before, now) {
  // After a long pause of the page, the new uptime may exceed the old one.
  return now.uptimeSeconds < before.uptimeSeconds || now.nowMs - (now.uptimeSeconds + 1) * 1000 > before.nowMs;
}

/** @param {History} history @returns {Point[]} */
function pointsOf({ timeMs, requests, durableDeliveries, ephemeralDeliveries, storeCommits, storeReads, rates }) {
  /** @param {Percentiles<Series> | undefined} columns @param {number} at */
  const percentiles = (columns, at) => [columns?.p50Us, columns?.p99Us, columns?.p999Us].map((it) => it?.[at] ?? null);
  return timeMs.map((timeMs, at) => ({
    timeMs,
    requests: percentiles(requests, at),
    durableDeliveries: percentiles(durableDeliveries, at),
    ephemeralDeliveries: percentiles(ephemeralDeliveries, at),
    storeCommits: percentiles(storeCommits, at),
    storeReads: percentiles(storeReads, at),
    rates: [rates.http[at], rates.kafka[at], rates.rembus[at]],
  }));
}
