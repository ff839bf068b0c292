// One HTTP/1.1 connection. It writes requests, also pipelined ones, and gives each response to its callback.
// It keeps the process alive only while it connects or awaits a response.
import { performance } from "node:perf_hooks";
import { QueenError, refusal } from "./errors.js";
import { Parser } from "./parser.js";
import { nothing, polled } from "./waiting.js";
/** @import { Address } from "./address.js" */
/** @import { Brokers } from "./brokers.js" */

// Below the usual idle timeouts of brokers and proxies, so that no request crosses their close.
const IDLE_MAX_MS = 25_000;
const IDLE_UNCHECKED_MS = 20;
// Each read is parsed before the next, so all connections share it.
const READ_BUFFER = Buffer.allocUnsafe(64 << 10);

/** Is called once, with the body of a 2xx response or with an error. @typedef {(response: string | QueenError) => void} Done */

export class Connection {
  /** Why it has ended. @type {QueenError | undefined} */
  error;
  /** The silence after which its requests have the broker pinged. */
  silenceMaxMs = Infinity;
  /** Whether they end if there is no answer. */
  isMovable = false;
  /** Called when it has ended or is writable again. */
  onChange = nothing;
  /** @type {Done[]} */
  awaited = [];
  parser = new Parser((head, body) => this.#onResponse(head, body));
  #brokers;
  #socket;
  #isOpen = false;
  #answeredAt = performance.now();
  #checkedAt = 0;
  #ignored = "";
  #deadline = Infinity;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  #timerAt = Infinity;

  /** @param {Brokers} brokers @param {Address} address @param {number} timeoutMs */
  constructor(brokers, address, timeoutMs) {
    this.address = address;
    this.#brokers = brokers;
    const socket = (this.#socket = address.dial({ buffer: READ_BUFFER, callback: (length) => this.#onRead(length) }));
    brokers.connections.add(this);
    /** @type {Promise<void>} */
    this.opened = new Promise((resolve, reject) => {
      this.onChange = () => reject(this.error);
      socket.once(address.isTls ? "secureConnect" : "connect", () => {
        this.#isOpen = true;
        this.#deadline = Infinity;
        this.#answeredAt = performance.now();
        this.onChange = nothing;
        socket.unref();
        resolve();
      });
    });
    socket.on("drain", () => this.onChange());
    socket.on("error", (cause) => this.#onError(cause));
    socket.on("end", () => {
      this.parser.end();
      this.close();
    });
    this.expireAt(performance.now() + timeoutMs);
  }

  get isWritable() {
    return !this.#socket.writableNeedDrain;
  }

  /** Writes a request. A relative target lies below /api/v1. @param {string} method @param {string} target @param {string | undefined} body @param {Done} done */
  send(method, target, body, done, copies = 1) {
    if (this.error) return done(new QueenError("unreachable", this.error.message));
    const { root, host } = this.address;
    const head = `${method} ${root}${target[0] === "/" ? "" : "/api/v1/"}${target} HTTP/1.1\r\nhost: ${host}\r\n${this.#brokers.token.header}`;
    const request = body === undefined ? `${head}\r\n` : `${head}content-type: application/json\r\ncontent-length: ${Buffer.byteLength(body)}\r\n\r\n${body}`;
    this.parser.isHeadOnly = method === "HEAD";
    if (!this.awaited.length) this.#socket.ref();
    for (let copy = 0; copy < copies; copy++) this.awaited.push(done);
    this.#socket.write(request.repeat(copies));
  }

  /**
   * Sends a request, and returns the first response.
   * @param {string} method @param {string} target @param {string | undefined} body @param {number} deadline @returns {Promise<string>}
   */
  ask(method, target, body, deadline, copies = 1) {
    return new Promise((resolve, reject) => {
      this.expireAt(deadline);
      let responses = 0;
      /** @type {Done} */
      const done = (response) => {
        if (!responses++) this.#deadline = Infinity;
        if (typeof response === "string") resolve(response);
        else reject(response);
      };
      this.send(method, target, body, done, copies);
    });
  }

  /** Whether a request may be sent. Closes a connection that has been idle for too long. @param {number} now */
  isUsable(now) {
    if (!this.awaited.length && now - this.#answeredAt > IDLE_MAX_MS) this.close();
    return !this.error;
  }

  /** Whether the broker may have closed it unseen, while the program kept the event loop busy. @param {number} now */
  needsCheck(now) {
    return !this.awaited.length && now - Math.max(this.#answeredAt, this.#checkedAt) > IDLE_UNCHECKED_MS;
  }

  async check() {
    await polled();
    this.#checkedAt = performance.now();
  }

  /** Requests without a response get `unanswered`, or else `error`. @param {QueenError} [error] @param {QueenError} [unanswered] */
  close(error, unanswered) {
    if (this.error) return;
    this.error = error ?? new QueenError(this.#isOpen ? "connection_lost" : "unreachable", `the connection to ${this.address.url} has ended`);
    this.#brokers.connections.delete(this);
    this.#socket.destroy();
    clearTimeout(this.#timer);
    while (this.awaited.length) this.awaited.shift()?.(unanswered ?? this.error);
    this.onChange();
  }

  /** It closes with `timeout` then, unless this is called again. @param {number} deadline */
  expireAt(deadline) {
    this.#deadline = deadline;
    // A timer costs a good part of a request, so one that is due earlier stays.
    if (deadline >= this.#timerAt || this.error) return;
    clearTimeout(this.#timer);
    this.#timerAt = deadline;
    // Timers run before reads, and the response may have arrived while the program was busy.
    this.#timer = setTimeout(() => polled().then(() => this.#onTimer()), Math.ceil(deadline - performance.now())).unref();
  }

  #onTimer() {
    this.#timerAt = Infinity;
    if (performance.now() < this.#deadline) this.expireAt(this.#deadline);
    else this.close(new QueenError(this.#isOpen ? "timeout" : "unreachable", `${this.address.url} did not respond in time`));
  }

  /** @param {NodeJS.ErrnoException} cause */
  #onError(cause) {
    const isOfNetwork = cause.syscall || cause.code === "ECONNRESET" || cause instanceof AggregateError;
    // In TLS 1.3, the refusal of a client's certificate arrives after the handshake.
    const isTls = this.#isOpen ? /ALERT_.*(CERTIFICATE|UNKNOWN_CA)/.test(cause.code ?? "") : this.address.isTls && !isOfNetwork;
    const code = isTls ? "tls" : this.#isOpen ? "connection_lost" : "unreachable";
    this.close(new QueenError(code, `${this.address.url}: ${cause.message || cause.code}`, { cause }));
  }

  /** @param {number} length */
  #onRead(length) {
    this.address.reads++;
    try {
      this.parser.feed(READ_BUFFER, length);
    } catch (cause) {
      this.close(new QueenError("bad_response", `${this.address.url}: ${cause}`, { cause }));
    }
    return true;
  }

  /** @param {import("./parser.js").Head} head @param {string} body */
  #onResponse({ status, keepsAlive, retryAfterMs, ignored }, body) {
    this.#answeredAt = performance.now();
    if (ignored && ignored !== this.#ignored) this.#brokers.log.warn(`${this.address.url} has ignored: ${(this.#ignored = ignored)}`);
    const done = this.awaited.shift();
    if (!done) return this.close();
    if (!this.awaited.length) this.#socket.unref();
    if (status < 300) this.#brokers.token.hasWorked = true;
    done(status < 300 ? body : refusal(status, body, retryAfterMs));
    if (!keepsAlive) this.close(undefined, new QueenError("unreachable", `${this.address.url} has closed before it read the request`));
  }
}
