// The worker's side of request and reply. Each `exchange` sends the replies that are ready and pops the next calls.
// Replies that become ready while it waits go out on another connection.
import { performance } from "node:perf_hooks";
import { encode, fitting } from "./bodies.js";
import { WorkerError, errorOf, isAboutBody, isAboutOwner, own } from "./errors.js";
import { nothing, onAbort } from "./waiting.js";
import { POP_WAIT_MS, outlive } from "./workers.js";
/** @import { CallHandler, MessageHeaders } from "./api.js" */
/** @import { Brokers } from "./brokers.js" */
/** @import { Outcome, QueenError } from "./errors.js" */
/** @import { Control } from "./workers.js" */

const ROUTE = "ephemeral/exchange";
const REPLIES_BYTES_MAX = 1 << 20;
// Once the handlers of a batch have kept the loop busy for this long, their replies go before the next handler.
const HOLD_MAX_MS = 5;
// A pop takes only as many calls as can start within this time, judged by the last batch. The first takes one.
const START_MAX_MS = 20;
const HANDLER_FAILED = '{"error":{"code":"handler_failed"}}';
const REPLY_REFUSED = '{"error":{"code":"reply_refused"}}';

/** @typedef {{ payload: unknown, replyTo?: string, deadlineMs?: number, headers?: MessageHeaders }} Job */
/** @typedef {{ inbox: string, message: string }} Reply */

/** Resolves once the promises that need no I/O have run. Call it from a promise job. @returns {Promise<void>} */
const settled = () => new Promise((resolve) => process.nextTick(resolve));

/** @param {Reply[]} replies */
function pushesOf(replies) {
  let json = "";
  for (const { inbox, message } of replies) json += `${json && ","}{"queue":${JSON.stringify(inbox)},"messages":[${message}]}`;
  return `"pushes":[${json}]`;
}

/** A signal costs more than the rest of a call, so only a handler that asks gets one. */
class Context {
  #deadline;
  #abandoned;
  /** @type {AbortSignal | undefined} */
  #signal;
  /** Undefined once the handler has ended. @type {(() => void) | undefined} */
  #onEnd = nothing;

  /** @param {Job} job @param {number} deadline @param {AbortSignal} abandoned */
  constructor(job, deadline, abandoned) {
    this.headers = job.headers ?? {};
    this.#deadline = deadline;
    this.#abandoned = abandoned;
  }

  get deadlineMs() {
    return this.#deadline === Infinity ? undefined : Math.max(1, Math.ceil(this.#deadline - performance.now()));
  }

  get signal() {
    if (this.#signal) return this.#signal;
    const controller = new AbortController();
    if (!this.#onEnd) return (this.#signal = controller.signal);
    const leftMs = this.deadlineMs;
    const timer = leftMs && setTimeout(() => controller.abort(new DOMException("the call's deadline is past", "TimeoutError")), leftMs).unref();
    const forget = onAbort(this.#abandoned, () => controller.abort(this.#abandoned.reason));
    this.#onEnd = () => {
      clearTimeout(timer);
      forget();
    };
    return (this.#signal = controller.signal);
  }

  end() {
    this.#onEnd?.();
    this.#onEnd = undefined;
  }
}

export class Server {
  #brokers;
  #queue;
  #handler;
  #concurrency;
  #control;
  #popMembers;
  /** The handlers that have returned a promise, which is pending. */
  #running = 0;
  /** Calls wait better in their queue, where other workers can take them and the broker sees an overload. */
  #batchMax = 1;
  /** @type {Reply[]} */
  #replies = [];
  #isSending = false;
  /** Whether the loop is about to take the replies. */
  #isCollecting = false;
  #onProgress = nothing;

  /**
   * @param {Brokers} brokers @param {string} queue @param {CallHandler<any, unknown>} handler
   * @param {{ partition: string | undefined, concurrency: number }} options @param {Control} control
   */
  constructor(brokers, queue, handler, { partition, concurrency }, control) {
    this.#brokers = brokers;
    this.#queue = queue;
    this.#handler = handler;
    this.#concurrency = concurrency;
    this.#control = control;
    this.#popMembers = JSON.stringify({ queue, partition, wait: true, timeout: POP_WAIT_MS, autoAck: true }).slice(1, -1);
  }

  async run() {
    try {
      await this.#popUntilStopped();
    } finally {
      this.#control.stop.abort();
      this.#stopCollecting();
      while (this.#running || this.#isSending) await this.#progress();
    }
  }

  async #popUntilStopped() {
    const stop = this.#control.stop.signal;
    for (let hasFailed = false; !stop.aborted; ) {
      if (this.#running >= this.#concurrency) {
        await this.#progress();
        await settled();
        continue;
      }
      const replies = this.#takeReplies();
      const batch = Math.max(1, Math.min(this.#batchMax, this.#concurrency - this.#running - this.#replies.length));
      const body = `{${pushesOf(replies)},"pop":{${this.#popMembers},"batch":${batch}}}`;
      this.#stopCollecting();
      let popped;
      try {
        popped = await this.#brokers.request({ target: ROUTE, body, isRepeatable: false, waitMs: POP_WAIT_MS, stop, isMovable: true }, this.#read);
      } catch (failure) {
        const error = own(failure);
        if (replies.length && isAboutBody(error)) await this.#onRefusal(replies, error);
        else await outlive(error, this.#queue, this.#brokers.log, stop, !hasFailed);
        hasFailed = true;
        continue;
      }
      hasFailed = false;
      if (popped.jobs.length) await this.#startAll(popped.jobs);
      if (popped.error) {
        this.#stopCollecting();
        if (popped.error.status === 503 && !isAboutOwner(popped.error)) this.#brokers.failOver(this.#brokers.current);
        await outlive(popped.error, this.#queue, this.#brokers.log, stop);
      }
    }
  }

  /** @returns {Promise<void>} */
  #progress() {
    return new Promise((resolve) => (this.#onProgress = resolve));
  }

  #read = (/** @type {string} */ body) => {
    /** @type {{ pushes?: Outcome[], messages?: Job[], popError?: Outcome }} */
    const { pushes = [], messages = [], popError } = JSON.parse(body);
    for (const push of pushes) if (push.code) this.#brokers.log.warn(`a reply of ${JSON.stringify(this.#queue)} has failed: ${errorOf(push)}`);
    return { jobs: messages, error: popError && errorOf(popError) };
  };

  /** Starts the handlers, and sizes the next batch by the time that this takes. @param {Job[]} jobs */
  async #startAll(jobs) {
    const arrived = performance.now();
    let holdUntil = arrived + HOLD_MAX_MS;
    this.#isCollecting = true;
    for (const job of jobs) {
      let now = performance.now();
      if (now > holdUntil) {
        await settled();
        if (this.#replies.length) await this.#send(this.#takeReplies());
        now = performance.now();
        holdUntil = now + HOLD_MAX_MS;
      }
      const deadline = arrived + (job.deadlineMs ?? Infinity);
      if (now < deadline && !this.#control.abandoned.aborted) this.#start(job, new Context(job, deadline, this.#control.abandoned));
    }
    // So the replies of quick async handlers catch the next exchange.
    if (this.#running) await settled();
    const tookMs = performance.now() - arrived;
    const grown = Math.min(Math.max(this.#batchMax, 2 * jobs.length), this.#concurrency);
    this.#batchMax = tookMs > START_MAX_MS ? Math.max(1, Math.floor((jobs.length * START_MAX_MS) / tookMs)) : grown;
  }

  /** @param {Job} job @param {Context} context */
  #start(job, context) {
    /** @type {any} */
    let result;
    const handler = this.#handler;
    try {
      result = handler(job.payload, context);
    } catch (error) {
      return this.#finish(job, context, this.#failureOf(error));
    }
    if (typeof result?.then !== "function") return this.#finish(job, context, this.#replyOf(result));
    this.#running++;
    const finish = (/** @type {string} */ message) => {
      this.#running--;
      this.#finish(job, context, message);
      this.#onProgress();
    };
    Promise.resolve(result).then((reply) => finish(this.#replyOf(reply)), (error) => finish(this.#failureOf(error)));
  }

  /** @param {unknown} result */
  #replyOf(result) {
    if (result instanceof WorkerError) return this.#failureOf(result);
    try {
      return `{"payload":${encode(result)}}`;
    } catch (cause) {
      this.#brokers.log.error(`a reply of ${JSON.stringify(this.#queue)} cannot be encoded`, cause);
      return REPLY_REFUSED;
    }
  }

  /** @param {unknown} error */
  #failureOf(error) {
    if (error instanceof WorkerError) return JSON.stringify({ error: { code: error.workerCode, message: error.message } });
    this.#brokers.log.error(`the handler of ${JSON.stringify(this.#queue)} has failed`, error);
    return HANDLER_FAILED;
  }

  /** @param {Job} job @param {Context} context @param {string} message */
  #finish(job, context, message) {
    context.end();
    if (job.replyTo) this.#replies.push({ inbox: job.replyTo, message });
    if (!this.#isCollecting) this.#stopCollecting();
  }

  #takeReplies() {
    return this.#replies.splice(0, fitting(this.#replies, (reply) => reply.message, REPLIES_BYTES_MAX));
  }

  /** From now on, replies go out on their own. */
  #stopCollecting() {
    this.#isCollecting = false;
    if (this.#isSending || !this.#replies.length) return;
    this.#isSending = true;
    setImmediate(async () => {
      while (this.#replies.length) await this.#send(this.#takeReplies());
      this.#isSending = false;
      this.#onProgress();
    });
  }

  /** @param {Reply[]} replies */
  async #send(replies) {
    try {
      await this.#brokers.request({ target: ROUTE, body: `{${pushesOf(replies)}}`, isRepeatable: false, isMovable: true }, this.#read);
    } catch (error) {
      await this.#onRefusal(replies, own(error));
    }
  }

  /** @param {Reply[]} replies @param {QueenError} error */
  async #onRefusal(replies, error) {
    if (isAboutBody(error) && replies.length > 1) {
      await this.#send(replies.slice(0, replies.length >> 1));
      await this.#send(replies.slice(replies.length >> 1));
      return;
    }
    this.#brokers.log.warn(`${replies.length} replies of ${JSON.stringify(this.#queue)} have failed: ${error}`);
    const [{ inbox, message }] = replies;
    // An older broker refuses every error.
    if ((error.status === 400 || error.status === 413) && message !== REPLY_REFUSED) await this.#send([{ inbox, message: REPLY_REFUSED }]);
  }
}
