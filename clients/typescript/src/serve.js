// The worker's side of request and reply. Replies and credit for further calls go out on one connection, a `Feed`.
// Without one, each `exchange` sends the replies that are ready and pops the next calls, and replies that become ready while it waits
// go out on another connection. That also deals with all errors.
import { performance } from "node:perf_hooks";
import { encode, fitting } from "./bodies.js";
import { PROBE_AGAIN_MS } from "./brokers.js";
import { BATCH_BYTES_MAX } from "./calls.js";
import { WorkerError, errorOf, isAboutBody, isAboutOwner, isOutage, own } from "./errors.js";
import { ROUTE as FEED_ROUTE, Feed } from "./feed.js";
import { nothing, onAbort, polled } from "./waiting.js";
import { POP_WAIT_MS, outlive } from "./workers.js";
/** @import { CallHandler, MessageHeaders } from "./api.js" */
/** @import { Brokers } from "./brokers.js" */
/** @import { Outcome, QueenError } from "./errors.js" */
/** @import { Control } from "./workers.js" */

const ROUTE = "ephemeral/exchange";
const REPLIES_BYTES_MAX = 1 << 20;
// For the JSON around a reply's inbox and message.
const REPLY_FRAME_BYTES = 27;
// Once the handlers of a batch have kept the loop busy for this long, their replies go before the next handler.
const HOLD_MAX_MS = 5;
// A pop takes only as many calls as can start within this time, judged by the last batch. The first takes one.
const START_MAX_MS = 20;
// After a feed has ended, exchanges take over for this long.
const FEED_AGAIN_MS = 1000;
const HANDLER_FAILED = '{"error":{"code":"handler_failed"}}';
const REPLY_REFUSED = '{"error":{"code":"reply_refused"}}';

/** @typedef {{ payload: unknown, replyTo?: string, deadlineMs?: number, headers?: MessageHeaders }} Job */
/** @typedef {{ inbox: string, message: string }} Reply */
/**
 * The response to `exchange`, or a line of `serve`.
 * @typedef {{ pushes?: Outcome[], messages?: Job[], popError?: Outcome, open?: number, stopping?: boolean }} Exchanged
 */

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
  /** @type {Feed | undefined} */
  #feed;
  /** The calls that it has delivered, which have not started. @type {Job[]} */
  #delivered = [];
  /** When the first of them arrived, at the earliest. */
  #deliveredAt = 0;
  /** Set after handlers have kept the loop busy. What is read next may have arrived that early. */
  #unreadSince = 0;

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
    for (let hasFailed = false, feedAt = 0; !stop.aborted; ) {
      if (!hasFailed && performance.now() >= feedAt) {
        feedAt = (await this.#useFeed()) + performance.now();
        continue;
      }
      if (this.#running >= this.#concurrency) {
        await this.#progress();
        await settled();
        continue;
      }
      const replies = this.#takeReplies();
      const batch = Math.max(1, Math.min(this.#batchMax, this.#concurrency - this.#running - this.#replies.length));
      const body = this.#bodyOf(replies, batch);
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

  /** Serves on a feed until that ends. Returns the time until the next is worth a try. */
  async #useFeed() {
    const brokers = this.#brokers;
    const address = brokers.current;
    let connection;
    this.#stopCollecting();
    try {
      connection = await brokers.take();
      if (!(await brokers.probe(connection, FEED_ROUTE, "{}"))) return PROBE_AGAIN_MS;
    } catch (failure) {
      const error = own(failure);
      if (error.code === "unreachable") brokers.failOver(address);
      return isOutage(error) || error.status === 401 ? FEED_AGAIN_MS : PROBE_AGAIN_MS;
    }
    const feed = (this.#feed = new Feed(brokers, connection, this.#onLine, (unserved) => {
      for (const reply of unserved) this.#replies.push(reply);
      if (unserved.length || !feed.credit) this.#onProgress();
    }));
    connection.onChange = () => this.#onProgress();
    try {
      await this.#serveOn(feed);
    } finally {
      this.#feed = undefined;
      connection.close();
    }
    this.#stopCollecting();
    if (feed.error) await outlive(feed.error, this.#queue, brokers.log, this.#control.stop.signal, true);
    return FEED_AGAIN_MS;
  }

  /** @param {Feed} feed */
  async #serveOn(feed) {
    for (;;) {
      if (feed.connection.needsCheck(performance.now())) await feed.connection.check();
      this.#isCollecting = this.#sendOnFeed(true);
      if (!this.#isCollecting) this.#stopCollecting();
      if (!this.#delivered.length) {
        if (feed.connection.error) return;
        await this.#progress();
        // Handlers that end in the same turn of the loop share a request.
        if (!this.#delivered.length) await new Promise(setImmediate);
        if (!this.#delivered.length || this.#replies.length) continue;
      }
      const began = performance.now();
      await this.#startAll(this.#delivered.splice(0), this.#deliveredAt);
      if (performance.now() - began > START_MAX_MS) {
        this.#unreadSince = began;
        // It takes a second read to find a close behind the last bytes.
        await polled().then(polled);
        this.#unreadSince = 0;
      }
    }
  }

  #onLine = (/** @type {Exchanged} */ line) => {
    const { jobs } = this.#take(line);
    if (!this.#delivered.length) this.#deliveredAt = this.#unreadSince || performance.now();
    for (const job of jobs) this.#delivered.push(job);
    this.#onProgress();
  };

  /** Sends the replies with new credit, or credit alone once none is left. Returns false if no feed takes them. @param {boolean} mayPop */
  #sendOnFeed(mayPop) {
    const feed = this.#feed;
    const replies = this.#replies;
    if (!feed) return false;
    let bytes = 0;
    for (const { inbox, message } of replies) bytes += Buffer.byteLength(message) + inbox.length + REPLY_FRAME_BYTES;
    if (this.#control.stop.signal.aborted || bytes > BATCH_BYTES_MAX) feed.isEnding = true;
    if (!feed.takesRequests()) return false;
    const wanted = mayPop ? Math.min(this.#concurrency - this.#running, this.#batchMax) - this.#delivered.length : 0;
    const batch = Math.max(0, wanted - feed.credit);
    if (replies.length || (batch && !feed.credit)) {
      this.#replies = [];
      feed.send(this.#bodyOf(replies, batch), replies, batch);
    }
    return true;
  }

  /** @param {Reply[]} replies @param {number} batch */
  #bodyOf(replies, batch) {
    return batch ? `{${pushesOf(replies)},"pop":{${this.#popMembers},"batch":${batch}}}` : `{${pushesOf(replies)}}`;
  }

  /** @returns {Promise<void>} */
  #progress() {
    return new Promise((resolve) => (this.#onProgress = resolve));
  }

  #read = (/** @type {string} */ body) => this.#take(JSON.parse(body));

  /** @param {Exchanged} exchanged */
  #take({ pushes = [], messages = [], popError }) {
    for (const push of pushes) if (push.code) this.#brokers.log.warn(`a reply of ${JSON.stringify(this.#queue)} has failed: ${errorOf(push)}`);
    return { jobs: messages, error: popError && errorOf(popError) };
  }

  /** Starts the handlers, and sizes the next batch by the time that this takes. @param {Job[]} jobs */
  async #startAll(jobs, arrived = performance.now()) {
    const began = performance.now();
    let holdUntil = began + HOLD_MAX_MS;
    this.#isCollecting = true;
    for (const job of jobs) {
      let now = performance.now();
      if (now > holdUntil) {
        await settled();
        if (this.#replies.length && !this.#sendOnFeed(false)) await this.#send(this.#takeReplies());
        now = performance.now();
        holdUntil = now + HOLD_MAX_MS;
      }
      const deadline = arrived + (job.deadlineMs ?? Infinity);
      if (now < deadline && !this.#control.abandoned.aborted) this.#start(job, new Context(job, deadline, this.#control.abandoned));
    }
    // So the replies of quick async handlers catch the next exchange.
    if (this.#running) await settled();
    const tookMs = performance.now() - began;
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
      await this.#brokers.request({ target: ROUTE, body: this.#bodyOf(replies, 0), isRepeatable: false, isMovable: true }, this.#read);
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
