// Ways to wait that a signal can end.
import { QueenError } from "./errors.js";

/** @typedef {AbortSignal | undefined} Signal */

/** Thousands of operations may share a signal, and Node warns beyond ten listeners. @type {WeakMap<AbortSignal, Set<() => void>>} */
const listeners = new WeakMap();

export function nothing() {}

/** @param {Event} event */
function dispatch(event) {
  for (const listener of listeners.get(/** @type {AbortSignal} */ (event.target)) ?? []) listener();
}

/** Calls `listener` at the abort, or soon if that is past. Returns a function that undoes this. @param {Signal} signal @param {() => void} listener */
export function onAbort(signal, listener) {
  if (!signal) return nothing;
  const all = listeners.get(signal) ?? new Set();
  listeners.set(signal, all.add(listener));
  if (signal.aborted) queueMicrotask(() => all.has(listener) && listener());
  else if (all.size === 1) signal.addEventListener("abort", dispatch);
  return () => {
    if (all.delete(listener) && !all.size) signal.removeEventListener("abort", dispatch);
  };
}

/** Stops waiting at the abort. @template T @param {Promise<T>} promise @param {Signal} signal @returns {Promise<T>} */
export function abortable(promise, signal) {
  if (!signal) return promise;
  return new Promise((resolve, reject) => {
    const forget = onAbort(signal, () => reject(signal.reason));
    promise.then(resolve, reject).finally(forget);
  });
}

/** Resolves early if a signal is aborted. @param {number} ms @param {Signal[]} signals @returns {Promise<void>} */
export function sleep(ms, ...signals) {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      for (const forget of forgets) forget();
      resolve();
    };
    const timer = setTimeout(end, ms);
    const forgets = signals.map((signal) => onAbort(signal, end));
  });
}

/** Resolves once the event loop has read its sockets, which it has not while the program kept it busy. @returns {Promise<void>} */
export const polled = () => new Promise((resolve) => setImmediate(() => setImmediate(resolve)));

/** Limits the requests that have a connection each. */
export class Semaphore {
  #free;
  /** @type {Set<() => void>} */
  #waiting = new Set();

  /** @param {number} size */
  constructor(size) {
    this.#free = size;
  }

  /** @template T @param {() => Promise<T>} action @param {number} waitMs @param {Signal} [signal] */
  async run(action, waitMs, signal) {
    if (this.#free) {
      this.#free--;
    } else {
      const turn = new AbortController();
      const grant = () => turn.abort(null);
      this.#waiting.add(grant);
      await sleep(waitMs, turn.signal, signal);
      if (this.#waiting.delete(grant)) {
        signal?.throwIfAborted();
        throw new QueenError("unreachable", "all connections stayed busy until the timeout");
      }
    }
    try {
      return await action();
    } finally {
      const [next] = this.#waiting;
      if (this.#waiting.delete(next)) next();
      else this.#free++;
    }
  }
}
