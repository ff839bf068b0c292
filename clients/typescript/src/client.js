// The client. It adds calls and workers to the operations on queues. api.d.ts describes it.
import { Address } from "./address.js";
import { encode } from "./bodies.js";
import { Brokers } from "./brokers.js";
import { BATCH_BYTES_MAX, Call, Pool } from "./calls.js";
import * as check from "./check.js";
import { Queues } from "./queues.js";
import { Server } from "./serve.js";
import { Consumer } from "./work.js";
import { Workers } from "./workers.js";
/** @import { CallOptions, Client as Api, ClientOptions, Logger } from "./api.js" */

const SIGNALS = ["SIGTERM", "SIGINT"];
/** @type {(keyof CallOptions)[]} */
const CALL_OPTIONS = ["partition", "deadlineMs", "timeoutMs", "failFast", "headers", "signal"];
/** @type {Logger} */
const CONSOLE = {
  warn: (message) => console.warn("queen-client: %s", message),
  error: (message, cause) => console.error("queen-client: %s:", message, cause),
};

export class Client extends Queues {
  #brokers;
  #headers;
  #deadlineMs;
  #workers;
  #smallCalls;
  /** They have a pool of their own, so they hold up no small one. */
  #largeCalls;

  /** @param {string | Iterable<string>} urls @param {ClientOptions} options */
  constructor(urls, options = {}) {
    check.options(options, ["token", "tls", "timeoutMs", "deadlineMs", "spread", "headers", "onBrokerChange", "logger"]);
    const { tls, timeoutMs = 30_000, deadlineMs, spread, headers: hook, onBrokerChange, logger = CONSOLE } = options;
    const given = { headers: hook, onBrokerChange, "logger.warn": logger?.warn ?? null, "logger.error": logger?.error ?? null };
    for (const [name, value] of Object.entries(given)) if (value !== undefined) check.callable(name, value);
    const addresses = (typeof urls === "string" ? [urls] : check.list("urls", urls)).map((url) => new Address(url, /** @type {import("node:tls").ConnectionOptions} */ (tls)));
    if (!addresses.length) throw new TypeError("`urls` is empty");
    const brokers = new Brokers(spread ? shuffled(addresses) : addresses, check.ms("timeoutMs", timeoutMs, 1), logger, options);
    /** @type {import("./queues.js").AddHeaders} */
    const headers = hook ? (own) => ({ ...check.headers(hook() ?? undefined), ...check.headers(own) }) : check.headers;
    super(brokers, headers);
    this.#brokers = brokers;
    this.#headers = headers;
    this.#deadlineMs = deadlineMs === undefined ? undefined : check.ms("deadlineMs", deadlineMs, 1);
    this.#workers = new Workers(brokers.timeoutMs);
    this.#smallCalls = new Pool(brokers, false);
    this.#largeCalls = new Pool(brokers, true);
  }

  /** @type {Api["call"]} */
  call(queue, payload, options = {}) {
    return new Promise((resolve, reject) => {
      const { partition, deadlineMs = this.#deadlineMs, timeoutMs, failFast, signal } = check.options(options, CALL_OPTIONS);
      signal?.throwIfAborted();
      let limitMs = timeoutMs === undefined ? undefined : check.ms("timeoutMs", timeoutMs, 1);
      if (deadlineMs !== undefined) limitMs = Math.min(check.ms("deadlineMs", deadlineMs, 1), limitMs ?? Infinity);
      const headers = this.#headers(options.headers);
      let members = `"queue":${JSON.stringify(check.text("queue", queue))},"payload":${encode(payload)}`;
      if (partition !== undefined) members += `,"partition":${JSON.stringify(check.text("partition", partition))}`;
      if (headers) members += `,"headers":${JSON.stringify(headers)}`;
      if (failFast) members += ',"failFast":true';
      const call = new Call(queue, members, limitMs ?? this.#brokers.timeoutMs, signal, resolve, reject);
      (call.bytes > BATCH_BYTES_MAX ? this.#largeCalls : this.#smallCalls).start(call);
    });
  }

  /** @type {Api["serve"]} */
  async serve(queue, handler, options = {}) {
    const { partition, concurrency = 64, signal } = check.options(options, ["partition", "concurrency", "signal"]);
    const settings = { partition: check.optionalText("partition", partition), concurrency: check.count("concurrency", concurrency) };
    check.text("queue", queue);
    check.callable("handler", handler);
    await this.#workers.run((control) => new Server(this.#brokers, queue, handler, settings, control).run(), signal);
  }

  /** @type {Api["work"]} */
  async work(queue, handler, options = {}) {
    const { group, concurrency = 1, leaseMs = 30_000, timeLimitMs, signal } = check.options(options, ["group", "concurrency", "leaseMs", "timeLimitMs", "signal"]);
    const consumer = new Consumer(this.#brokers, this, check.callable("handler", handler), {
      queue: check.text("queue", queue),
      group: check.optionalText("group", group),
      concurrency: check.count("concurrency", concurrency),
      leaseSeconds: check.leaseSeconds(leaseMs),
      timeLimitMs: timeLimitMs === undefined ? undefined : check.ms("timeLimitMs", timeLimitMs, 1, check.TIMER_MAX_MS),
    });
    await this.#workers.run((control) => consumer.run(control), signal);
  }

  /** @type {Api["request"]} */
  async request(method, route, body, options = {}) {
    const { waitMs = 0, signal } = check.options(options, ["waitMs", "signal"]);
    if (!/^[a-z]+$/i.test(check.text("method", method)) || !/^[!-~]+$/.test(check.text("route", route))) {
      throw new TypeError("the method is no word, or the route has a character that has to be percent-encoded");
    }
    const request = { method: method.toUpperCase(), target: route, body: body === undefined ? body : encode(body), signal };
    return this.#brokers.request({ ...request, isRepeatable: false, waitMs: check.ms("waitMs", waitMs) }, (text) => {
      try {
        return JSON.parse(text);
      } catch {
        return text || undefined;
      }
    });
  }

  closeOnSignal() {
    for (const name of SIGNALS) process.off(name, this.#onSignal).on(name, this.#onSignal);
  }

  #onSignal = () => void this.close();

  async close() {
    for (const name of SIGNALS) process.off(name, this.#onSignal);
    await this.#workers.stop();
    this.#brokers.close();
    this.#smallCalls.close();
    this.#largeCalls.close();
  }
}

/** @template T @param {T[]} items */
function shuffled(items) {
  return items.map((item) => ({ item, rank: Math.random() })).sort((a, b) => a.rank - b.rank).map(({ item }) => item);
}
