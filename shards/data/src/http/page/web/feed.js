// Follows one broker through the answers of /api/v1/live: joins their points into one history, and notices when the
// broker has restarted or another one answers at its address.

/** @import { History, Live, Percentiles, Series } from "./answers.js" */

export const HISTORY_MS = 600_000;

/** Behind a load balancer the page stays with its broker, unless only others have answered for this long. */
const SWITCH_AFTER_MS = 10_000;

/** @typedef {"requests" | "deliveries" | "rates"} Topic */
/** @typedef {{timeMs: number} & Record<Topic, Series>} Point */

export class Feed {
  /** The last answer of the broker that is shown. @type {Live | null} */
  live = null;
  /** Oldest first. @type {Point[]} */
  points = [];
  /** When the broker came back, if the page has seen it restart. @type {number | null} */
  restartedAtMs = null;
  /** The last other broker that has answered, and when. @type {{id: string, atMs: number} | null} */
  other = null;

  #hasFullHistory = false;
  /** On the clock of `performance.now`. */
  #switchAtMs = 0;

  /** The query for the next poll. @returns {Record<string, string>} */
  query() {
    const last = this.points.at(-1);
    return last && this.#hasFullHistory ? { sinceMs: String(last.timeMs) } : {};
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
    if (before && before.serverId !== live.serverId) {
      const stays = performance.now() < this.#switchAtMs;
      this.other = { id: stays ? live.serverId : before.serverId, atMs: live.nowMs };
      if (stays) return;
      this.restartedAtMs = null;
      continues = false;
    } else if (before && hasRestarted(before, live)) {
      this.restartedAtMs = live.nowMs - live.uptimeSeconds * 1000;
      continues = false;
    } else if (before && live.nowMs < before.nowMs) {
      // Its clock was set back.
      continues = false;
    }
    const kept = continues && !isFull ? this.points.filter(({ timeMs }) => timeMs > live.nowMs - HISTORY_MS) : [];
    this.points = kept.concat(pointsOf(live.history));
    this.#hasFullHistory = continues || isFull;
    this.#switchAtMs = performance.now() + SWITCH_AFTER_MS;
    this.live = live;
  }
}

/** @param {Live} before @param {Live} now */
function hasRestarted(before, now) {
  // After a long pause of the page, the new uptime may exceed the old one.
  return now.uptimeSeconds < before.uptimeSeconds || now.nowMs - (now.uptimeSeconds + 1) * 1000 > before.nowMs;
}

/** @param {History} history @returns {Point[]} */
function pointsOf({ timeMs, requests, deliveries, rates }) {
  /** @param {Percentiles<Series>} columns @param {number} at */
  const percentiles = ({ p50Us, p99Us, p999Us }, at) => [p50Us[at], p99Us[at], p999Us[at]];
  return timeMs.map((timeMs, at) => ({
    timeMs,
    requests: percentiles(requests, at),
    deliveries: percentiles(deliveries, at),
    rates: [rates.http[at], rates.kafka[at], rates.rembus[at]],
  }));
}
