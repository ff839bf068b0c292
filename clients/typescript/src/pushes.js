// Batches concurrent durable pushes. A batch has one attempt in one of a few lanes. If that fails, its pushes go on outside the lanes, by
// queue and in ever smaller parts. So neither a refusal nor a retry holds up others. Their transaction ids make each repeat safe.
import { performance } from "node:perf_hooks";
import { setImmediate } from "node:timers/promises";
import { fitting } from "./bodies.js";
import { QueenError, isAboutItem, isOutage, isUnserved, own } from "./errors.js";
import { Semaphore, abortable } from "./waiting.js";
/** @import { Brokers, Request } from "./brokers.js" */
/** @import { Signal } from "./waiting.js" */

// One batch fills while the other is committed.
const LANES = 2;
const BATCH_ITEMS_MAX = 1000;
export const BATCH_BYTES_MAX = 256 << 10;
// Of the batches that have failed, this many are sent at a time.
const REPAIRS_MAX = 16;
// Pushes that began within this share of the timeout give up together.
const SAME_AGE_SHARE = 0.02;
// A warning about a push is logged once for each queue. Beyond this many queues, all are forgotten.
const WARNED_QUEUES_MAX = 1000;

/** @typedef {{ queue: string, json: string, began: number, signal: Signal, resolve: () => void, reject: (error: unknown) => void }} Item */
/** @typedef {{ status?: string, code?: string, warning?: string }} Result */

export class Pusher {
  #brokers;
  /** @type {Item[]} */
  #queued = [];
  #lanes = 0;
  #repairs = new Semaphore(REPAIRS_MAX);
  /** @type {Set<string>} */
  #warnedQueues = new Set();

  /** @param {Brokers} brokers */
  constructor(brokers) {
    this.#brokers = brokers;
  }

  /** @param {string} queue @param {string} json @param {Signal} signal @returns {Promise<void>} */
  push(queue, json, signal) {
    /** @type {Promise<void>} */
    const stored = new Promise((resolve, reject) => this.#queued.push({ queue, json, began: performance.now(), signal, resolve, reject }));
    if (this.#lanes < LANES) void this.#runLane();
    return abortable(stored, signal);
  }

  /** Each batch is sent once the one before is stored. @param {string} queue @param {string[]} items @param {Signal} signal */
  async pushInOrder(queue, items, signal) {
    while (items.length) {
      const batch = items.splice(0, fitting(items, String, BATCH_BYTES_MAX, BATCH_ITEMS_MAX));
      for (const result of await this.#send(batch, { signal })) {
        const error = this.#errorOf(queue, result);
        if (error) throw error;
      }
    }
  }

  /** @param {string} queue @param {Result} result */
  warn(queue, { warning }) {
    if (!warning || this.#warnedQueues.has(queue)) return;
    if (this.#warnedQueues.size >= WARNED_QUEUES_MAX) this.#warnedQueues.clear();
    this.#warnedQueues.add(queue);
    this.#brokers.log.warn(`a push to ${JSON.stringify(queue)} is stored, but ${warning}`);
  }

  async #runLane() {
    this.#lanes++;
    // Each wait lets the pushes of this turn of the loop join, such as the next ones of those who waited for the last batch.
    for (await setImmediate(); this.#queued.length; await setImmediate()) {
      const batch = this.#queued.splice(0, fitting(this.#queued, (item) => item.json, BATCH_BYTES_MAX, BATCH_ITEMS_MAX));
      const error = await this.#try(batch, { isOnce: true }).catch(own);
      if (!error) continue;
      const queues = new Set(batch.map((item) => item.queue));
      for (const queue of queues) void this.#repair(batch.filter((item) => item.queue === queue), error, queues.size === 1);
    }
    this.#lanes--;
  }

  /** Takes pushes to one queue whose batch has failed. @param {Item[]} items @param {QueenError} earlier @param {boolean} wasAlone Whether it had no others. */
  async #repair(items, earlier, wasAlone) {
    const again = () => this.#repairs.run(() => this.#try(items, { earlier }), this.#brokers.timeoutMs);
    let error = wasAlone && isAboutItem(earlier) ? earlier : await again().catch(own);
    // If it has found no turn, the outcome of the first attempt is still unknown.
    if (error && isUnserved(error) && isOutage(earlier) && !isUnserved(earlier)) error = earlier;
    if (error && isAboutItem(error) && items.length > 1) {
      await this.#repair(items.slice(0, items.length >> 1), earlier, false);
      await this.#repair(items.slice(items.length >> 1), earlier, false);
    } else if (error) {
      // In an outage, only the time of the oldest is over.
      const last = isOutage(error) ? items[0].began + this.#brokers.timeoutMs * SAME_AGE_SHARE : Infinity;
      for (const item of items) if (item.began <= last) item.reject(error);
      const younger = items.filter((item) => item.began > last);
      if (younger.length) await this.#repair(younger, error, false);
    }
  }

  /** Gives each item its result, or throws the error of the whole batch. @param {Item[]} all @param {Partial<Request>} how */
  async #try(all, how) {
    const items = all.filter((item) => !item.signal?.aborted);
    if (!items.length) return;
    const results = await this.#send(items.map((item) => item.json), { ...how, spentMs: performance.now() - items[0].began });
    items.forEach((item, at) => {
      const error = this.#errorOf(item.queue, results[at]);
      if (error) item.reject(error);
      else item.resolve();
    });
  }

  /** @param {string[]} items @param {Partial<Request>} how @returns {Promise<Result[]>} */
  #send(items, how) {
    return this.#brokers.request({ target: "push", body: `{"items":[${items}]}`, isRepeatable: true, isMovable: true, ...how }, (body) => {
      const results = JSON.parse(body);
      return items.map((_, at) => results[at] ?? {});
    });
  }

  /** @param {string} queue @param {Result} result */
  #errorOf(queue, result) {
    if (!["queued", "duplicate", "buffered"].includes(result.status ?? "")) {
      return new QueenError(result.code ?? "bad_response", `the push has the status ${result.status}`);
    }
    this.warn(queue, result);
    return undefined;
  }
}
