// A worker on a durable queue. It pops single messages, because an ack may complete earlier ones of its partition.
import { performance } from "node:perf_hooks";
import { inspect, types } from "node:util";
import { escaped } from "./bodies.js";
import { QueenError, own } from "./errors.js";
import { leaseOf, messagesOf, popTarget } from "./messages.js";
import { abortable, onAbort, sleep } from "./waiting.js";
import { POP_WAIT_MS, outlive } from "./workers.js";
/** @import { Client, JobHandler, Message } from "./api.js" */
/** @import { Brokers } from "./brokers.js" */
/** @import { Control } from "./workers.js" */

const RENEWALS_PER_LEASE = 3;

export class Consumer {
  #brokers;
  #client;
  #handler;
  #options;
  #name;

  /**
   * @param {Brokers} brokers @param {Pick<Client, "ack" | "nack">} client @param {JobHandler<any>} handler
   * @param {{ queue: string, group: string | undefined, concurrency: number, leaseSeconds: number, timeLimitMs: number | undefined }} options
   */
  constructor(brokers, client, handler, options) {
    this.#brokers = brokers;
    this.#client = client;
    this.#handler = handler;
    this.#options = options;
    this.#name = JSON.stringify(options.queue);
  }

  /** @param {Control} control */
  async run(control) {
    const loop = () => this.#popUntilStopped(control).finally(() => control.stop.abort());
    for (const result of await Promise.allSettled(Array.from({ length: this.#options.concurrency }, loop))) {
      if (result.status === "rejected") throw result.reason;
    }
  }

  /** @param {Control} control */
  async #popUntilStopped({ stop: { signal: stop }, abandoned }) {
    const { queue, group, leaseSeconds } = this.#options;
    const pop = { target: popTarget(queue, group, undefined, 1, leaseSeconds), isRepeatable: true, waitMs: POP_WAIT_MS, stop, signal: abandoned };
    while (!stop.aborted) {
      try {
        for (const message of await this.#brokers.request(pop, (body) => messagesOf(body, queue, group))) await this.#handle(message, abandoned);
      } catch (error) {
        await outlive(own(error), queue, this.#brokers.log, stop);
      }
    }
  }

  /** @param {Message} message @param {AbortSignal} abandoned */
  async #handle(message, abandoned) {
    const { log } = this.#brokers;
    const lease = leaseOf(message);
    const handling = new AbortController();
    const renewing = new AbortController();
    let isHandled = false;
    let isLost = false;
    void this.#renewUntilLost(message, renewing.signal).then(() => {
      // The ack reports a lease that is lost after the handler's end.
      if (isHandled || lease.isSettled) return;
      log.warn(`the lease on message ${message.id} of ${this.#name} is lost, and its handler still runs`);
      isLost = true;
      handling.abort(new QueenError("lease_lost", "the lease could not be renewed"));
    });
    const failure = await this.#runHandler(message, handling, abandoned).then(() => undefined, (error) => ({ error }));
    isHandled = true;
    try {
      // A handler may have stopped because its lease is lost, so its message has neither succeeded nor failed.
      if (abandoned.aborted || isLost) return;
      if (failure) log.error(`the handler of ${this.#name} has failed${lease.isSettled ? " after its ack" : ""}`, failure.error);
      if (lease.isSettled) return;
      await (failure ? this.#client.nack(message, nackOptionsOf(failure.error)) : this.#client.ack(message));
    } catch (error) {
      log.warn(`an ack of ${this.#name} has failed: ${error}`);
    } finally {
      renewing.abort(null);
    }
  }

  /** A handler may not heed its signal, so nobody waits for it after its time limit. @param {Message} message @param {AbortController} handling @param {AbortSignal} abandoned */
  async #runHandler(message, handling, abandoned) {
    const handler = this.#handler;
    const limitMs = this.#options.timeLimitMs;
    const waiting = new AbortController();
    const giveUp = (/** @type {unknown} */ reason) => {
      waiting.abort(reason);
      handling.abort(reason);
    };
    const timer = limitMs && setTimeout(() => giveUp(new DOMException(`the handler has exceeded its time limit of ${limitMs} ms`, "TimeoutError")), limitMs);
    const forget = onAbort(abandoned, () => giveUp(abandoned.reason));
    try {
      const result = await abortable(Promise.resolve(handler(message, { signal: handling.signal })), waiting.signal);
      if (types.isGeneratorObject(result)) throw new TypeError("the handler is a generator, so it has not run");
    } finally {
      clearTimeout(timer);
      forget();
    }
  }

  /** Also returns once the message is settled, or at the signal. @param {Message} message @param {AbortSignal} signal */
  async #renewUntilLost(message, signal) {
    const lease = leaseOf(message);
    const seconds = this.#options.leaseSeconds;
    const renewal = { target: `lease/${escaped(lease.leaseId ?? "")}/extend`, body: JSON.stringify({ seconds }), isRepeatable: true, signal };
    for (let ends = performance.now() + seconds * 1000; performance.now() < ends; ) {
      await sleep((seconds * 1000) / RENEWALS_PER_LEASE, signal);
      if (signal.aborted || lease.isSettled) return;
      const sent = performance.now();
      try {
        if (!(await this.#brokers.request({ ...renewal, timeoutMs: Math.max(ends - sent, 1000) }, (body) => JSON.parse(body).success))) return;
        ends = sent + seconds * 1000;
      } catch (error) {
        if (!signal.aborted) this.#brokers.log.warn(`a renewal of ${this.#name} has failed: ${error}`);
      }
    }
  }
}

/** @param {unknown} error */
function nackOptionsOf(error) {
  return { error: error instanceof Error ? String(error) : inspect(error), retryAfterMs: error instanceof QueenError ? error.retryAfterMs : undefined };
}
