// A connection to the route `requests`, with the calls that are open on it.
import { QueenError, errorOf, isAboutBody, isAboutOwner, isOutage, isUnserved } from "./errors.js";
import { CALLS_SILENCE_MS } from "./silence.js";
/** @import { Call, Pool } from "./calls.js" */
/** @import { Connection } from "./connection.js" */

export const ROUTE = "ephemeral/requests";
export const EMPTY_BATCH = '{"requests":[],"pipelined":true}';
// The broker ends a call at its deadline. If it has not done so this much later, it counts as silent.
const GRACE_MS = 2000;
const RESUME_PAUSE_MS = 100;

export class Channel {
  /** @type {Map<number, Call>} */
  open = new Map();
  #pool;
  #isPipelined;
  /** Then it takes no more calls, and closes after its last. */
  #isDraining = false;
  /** @type {number[]} */
  #cancelled = [];

  /** @param {Pool} pool @param {Connection} connection @param {boolean} isPipelined */
  constructor(pool, connection, isPipelined) {
    this.connection = connection;
    this.#pool = pool;
    this.#isPipelined = isPipelined;
    connection.parser.onLines = (lines) => this.#onLines(lines);
    connection.onChange = () => this.#onChange();
    connection.silenceMaxMs = CALLS_SILENCE_MS;
    connection.isMovable = false;
  }

  /** @param {number} now */
  takesCalls(now) {
    const isFree = (this.#isPipelined || !this.open.size) && !this.#isDraining;
    return isFree && this.connection.address === this.#pool.brokers.current && this.connection.isUsable(now);
  }

  /** @param {Call[]} calls @param {string} items */
  send(calls, items) {
    for (const call of calls) this.open.set(call.id, call);
    this.#post(`{"requests":[${items}]${this.#isPipelined ? ',"pipelined":true' : ""}}`, calls);
  }

  /** @param {number} id */
  cancel(id) {
    if (this.#cancelled.push(id) > 1) return;
    setImmediate(() => {
      const cancel = this.#cancelled.splice(0);
      this.#closeIfAbandoned();
      if (this.#isPipelined && !this.connection.error) this.#post(JSON.stringify({ requests: [], cancel, pipelined: true }), []);
    });
  }

  /** @param {number} now */
  sweep(now) {
    for (const call of this.open.values()) {
      if (call.deadline + GRACE_MS >= now) continue;
      this.open.delete(call.id);
      this.#drain();
      call.fail(new QueenError("timeout", `${this.connection.address.url} did not respond in time`));
    }
    this.#closeIfAbandoned();
  }

  #drain() {
    this.#isDraining = true;
    this.#pool.brokers.failOver(this.connection.address);
  }

  #closeIfAbandoned() {
    const mustClose = this.#isDraining || (this.open.size && !this.#isPipelined);
    if (mustClose && [...this.open.values()].every((call) => call.isSettled)) this.connection.close();
  }

  /** @param {string} lines */
  #onLines(lines) {
    let replies = 0;
    for (let start = 0, end; (end = lines.indexOf("\n", start)) >= 0; start = end + 1) {
      if (end === start) continue;
      /** @type {import("./errors.js").Outcome} */
      const line = JSON.parse(lines.slice(start, end));
      const call = this.open.get(line.id ?? -1);
      if (!call) {
        if (line.stopping) this.#drain();
        continue;
      }
      // A malformed error throws while the call is still open, so that the close fails it.
      const error = line.status === undefined ? undefined : errorOf(line);
      this.open.delete(call.id);
      if (error) {
        this.#onRefusal([call], error);
      } else {
        call.succeed(line.reply);
        replies++;
      }
    }
    this.#pool.onReplies(replies);
  }

  /** @param {string} body @param {Call[]} calls */
  #post(body, calls) {
    const { connection } = this;
    const token = this.#pool.brokers.token.header;
    connection.send("POST", ROUTE, body, (response) => {
      const error = typeof response === "string" ? undefined : response;
      if (error) this.#onRefusal(calls.filter((call) => this.open.delete(call.id)), error, token);
      if (!this.#lacksResponse()) return;
      if (this.#isPipelined && error?.status === 401) void this.#resume(token, error, calls.length > 0);
      else if (this.#isPipelined && calls.length) this.#post(EMPTY_BATCH, []);
      else connection.close();
    });
  }

  /** Whether the calls of earlier batches need a response to arrive in. */
  #lacksResponse() {
    return this.open.size > 0 && !this.connection.awaited.length && !this.connection.error;
  }

  /** Gives the open calls a response once there is a valid token. @param {string} refused @param {QueenError} error @param {boolean} isFirst */
  async #resume(refused, error, isFirst) {
    const failure = await this.#pool.brokers.token.renew(refused, error, true);
    if (failure?.status === 401) return this.connection.close(failure);
    if (failure || !isFirst) await this.#pool.brokers.pause(RESUME_PAUSE_MS);
    if (this.#lacksResponse()) this.#post(EMPTY_BATCH, []);
  }

  /** @param {Call[]} calls @param {QueenError} error @param {string} [token] That of the batch, if all of it was refused. */
  #onRefusal(calls, error, token) {
    // A call's own deadline is not the broker's fault, and neither is a close after a cancellation.
    const isFault = isUnserved(error) || (isOutage(error) && error.code !== "no_reply");
    if (isFault && !isAboutOwner(error) && calls.some((call) => !call.isSettled)) this.#pool.brokers.failOver(this.connection.address);
    for (const call of calls) {
      if (isAboutBody(error) && calls.length > 1) {
        call.batchMax = calls.length >> 1;
        this.#pool.enqueue(call);
      } else {
        void this.#pool.retry(call, error, token);
      }
    }
    this.#pool.flushSoon();
  }

  #onChange() {
    const { error } = this.connection;
    if (error) {
      for (const call of this.open.values()) call.fail(error);
      this.open.clear();
      this.#pool.channels.delete(this);
    }
    this.#pool.flushSoon();
  }
}
