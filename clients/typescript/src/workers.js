// What `serve` and `work` share: how they stop, and which errors they outlive.
import { TIMER_MAX_MS } from "./check.js";
import { closed, isOutage } from "./errors.js";
import { abortable, nothing, onAbort, sleep } from "./waiting.js";
/** @import { QueenError } from "./errors.js" */

// A stop waits for the pop, because closing its connection could lose the messages that are on their way.
export const POP_WAIT_MS = 1000;
const PAUSE_MS = 200;

/** After `stop` a worker takes no more messages, and after `abandoned` nobody waits for its handlers. @typedef {{ stop: AbortController, abandoned: AbortSignal }} Control */

/** The running workers of a client. */
export class Workers {
  #stopTimeoutMs;
  #stopAll = new AbortController();
  /** @type {Set<Promise<void>>} */
  #running = new Set();

  /** @param {number} timeoutMs */
  constructor(timeoutMs) {
    this.#stopTimeoutMs = POP_WAIT_MS + timeoutMs;
  }

  /** @param {(control: Control) => Promise<void>} worker @param {AbortSignal | undefined} signal */
  async run(worker, signal) {
    if (this.#stopAll.signal.aborted || signal?.aborted) return;
    const stop = new AbortController();
    const abandon = new AbortController();
    // It keeps the process alive while only handlers wait.
    let timer = setInterval(nothing, TIMER_MAX_MS);
    stop.signal.addEventListener("abort", () => {
      clearInterval(timer);
      timer = setTimeout(() => abandon.abort(closed()), this.#stopTimeoutMs);
    });
    const forgets = [signal, this.#stopAll.signal].map((it) => onAbort(it, () => stop.abort()));
    const running = abortable(worker({ stop, abandoned: abandon.signal }), abandon.signal);
    this.#running.add(running);
    try {
      await running;
    } catch (error) {
      if (!abandon.signal.aborted) throw error;
    } finally {
      clearTimeout(timer);
      for (const forget of forgets) forget();
      this.#running.delete(running);
    }
  }

  async stop() {
    this.#stopAll.abort();
    await Promise.allSettled(this.#running);
  }
}

/**
 * Pauses after a pop that may succeed later, and throws any other error. The first in a row may be its broker's end.
 * @param {QueenError} error @param {string} queue @param {import("./api.js").Logger} log @param {AbortSignal} stop
 */
export async function outlive(error, queue, log, stop, isFirst = false) {
  if (!isOutage(error) && error.status !== 408 && error.status !== 429) throw error;
  log.warn(`cannot pop from ${JSON.stringify(queue)}, and keeps trying: ${error}`);
  if (error.code !== "timeout" && !(isFirst && error.code === "connection_lost")) {
    await sleep(Math.min(error.retryAfterMs || PAUSE_MS, TIMER_MAX_MS), stop);
  }
}
