// A client's brokers: which one is in use, the idle connections to it, and requests with retries.
import { performance } from "node:perf_hooks";
import { Connection } from "./connection.js";
import { QueenError, closed, isAboutOwner, isOutage, isUnserved, own } from "./errors.js";
import { CALLS_SILENCE_MS, POPS_SILENCE_MS, untilSilent } from "./silence.js";
import { Token } from "./token.js";
import { abortable, onAbort, sleep } from "./waiting.js";
/** @import { Address } from "./address.js" */
/** @import { ClientOptions, Logger } from "./api.js" */
/** @import { Signal } from "./waiting.js" */

const IDLE_CONNECTIONS_MAX = 64;
const CONNECT_MAX_MS = 3000;
// A silent broker takes this part of an operation's time, which leaves the rest for the others.
export const ATTEMPT_SHARE = 1 / 3;
const BACKOFF_FIRST_MS = 50;
const BACKOFF_MAX_MS = 1000;
export const PROBE_AGAIN_MS = 60_000;

/**
 * @typedef {object} Request
 * @property {string} target
 * @property {string} [body]
 * @property {string} [method] Without it, a request with a body is a POST. Any other is a GET, whose query gets the wait.
 * @property {boolean} isRepeatable Whether it may be sent again after an unknown outcome.
 * @property {number} [waitMs] How long the broker may hold it.
 * @property {number} [timeoutMs]
 * @property {number} [spentMs] The part of its timeout that is gone.
 * @property {boolean} [isMovable] It does not wait for a silent broker. Nor does a pop that waits and can be repeated.
 * @property {boolean} [isOnce] It has a single attempt.
 * @property {QueenError} [earlier] The error of an attempt that the caller has made.
 * @property {Signal} [stop] Ends the retries.
 * @property {Signal} [signal] Ends the request.
 */

export class Brokers {
  /** @type {Set<Connection>} */
  connections = new Set();
  isClosed = false;
  /** @type {Connection[]} */
  #idle = [];
  #addresses;
  #onChange;
  #closing = new AbortController();
  #isWatching = false;
  // One for the client, so that calls which have failed together share their next attempt.
  #jitter = 0.5 + Math.random() / 2;

  /** @param {Address[]} addresses @param {number} timeoutMs @param {Logger} log @param {ClientOptions} options */
  constructor(addresses, timeoutMs, log, { token, onBrokerChange }) {
    this.#addresses = addresses;
    this.#onChange = onBrokerChange;
    this.current = addresses[0];
    this.timeoutMs = timeoutMs;
    this.connectMs = Math.min(CONNECT_MAX_MS, timeoutMs * ATTEMPT_SHARE);
    this.token = new Token(token, timeoutMs);
    this.log = log;
  }

  /** @param {Address} address @param {Signal} [signal] */
  async connect(address, withinMs = Infinity, signal) {
    if (!this.isClosed) await abortable(abortable(this.token.fetch(), signal), this.#closing.signal);
    if (this.isClosed) throw closed();
    const connection = new Connection(this, address, Math.min(this.connectMs, withinMs));
    await connection.opened.finally(onAbort(signal, () => connection.close()));
    return connection;
  }

  /** An idle connection to the current broker, or else a new one. */
  async take() {
    return this.#takeIdle(performance.now()) ?? this.connect(this.current);
  }

  /**
   * Whether the broker sees a request that is pipelined behind another. If not, the connection is closed.
   * @param {Connection} connection @param {string} route @param {string} empty
   */
  async probe(connection, route, empty) {
    let canPipeline = false;
    connection.silenceMaxMs = CALLS_SILENCE_MS;
    connection.isMovable = true;
    this.watch();
    try {
      const body = await connection.ask("POST", route, empty, performance.now() + this.connectMs, 2);
      canPipeline = readOrFail(connection.address, body, (lines) => lines.split("\n").some((line) => line && JSON.parse(line).open === 0));
      return canPipeline;
    } finally {
      if (!canPipeline) connection.close();
    }
  }

  /** @param {Address} failed */
  failOver(failed) {
    if (failed !== this.current || this.#addresses.length === 1) return;
    const next = (this.current = this.#addresses[(this.#addresses.indexOf(failed) + 1) % this.#addresses.length]);
    Promise.resolve()
      .then(() => this.#onChange?.(failed.url, next.url))
      .catch((cause) => this.log.error("onBrokerChange has failed", cause));
  }

  /** Looks out for silence while requests wait. Behind a single URL, there is nowhere else to go. */
  watch() {
    if (this.#addresses.length > 1 && !this.#isWatching) void this.#leaveIfSilent();
  }

  /** The pause before the next attempt: none until each broker had its turn, and infinite if time will not help. @param {number} failures @param {QueenError} error */
  backoffMs(failures, error) {
    if (failures % this.#addresses.length) return 0;
    if (!isOutage(error)) return Infinity;
    return error.retryAfterMs || Math.min(BACKOFF_MAX_MS, BACKOFF_FIRST_MS * (failures / this.#addresses.length) ** 2) * this.#jitter;
  }

  /** A pause that also ends at the close. @param {number} ms @param {Signal[]} signals */
  async pause(ms, ...signals) {
    if (ms) await sleep(ms, this.#closing.signal, ...signals);
  }

  /** Sends a request until it succeeds or its time is over, and returns what `read` makes of the body. @template T @param {Request} request @param {(body: string) => T} read */
  async request(request, read) {
    const { target, body, isRepeatable, waitMs = 0, timeoutMs = this.timeoutMs, spentMs = 0, earlier, stop, signal } = request;
    const method = request.method ?? (body === undefined ? "GET" : "POST");
    const isPop = body === undefined && !request.method;
    const isMovable = request.isMovable || (isRepeatable && isPop && waitMs > 0);
    let now = performance.now();
    const waitEnd = now + waitMs;
    const deadline = waitEnd + timeoutMs - spentMs;
    // After an attempt with an unknown outcome, the error must not say that nothing was sent.
    let doubt = earlier && isOutage(earlier) && !isUnserved(earlier) ? earlier : undefined;
    // The refusal of a batch may have been about another item.
    let last = earlier && isUnserved(earlier) ? earlier : undefined;
    for (let failures = 0, hasRenewed = false; now < deadline; now = performance.now()) {
      signal?.throwIfAborted();
      const address = this.current;
      let connection = this.#takeIdle(now);
      let token = "";
      /** @type {QueenError | undefined} */
      let error;
      try {
        if (!connection || connection.needsCheck(now)) {
          await connection?.check();
          if (!connection || connection.error) connection = await this.connect(address, deadline - now, signal);
          signal?.throwIfAborted();
          now = performance.now();
        }
        connection.silenceMaxMs = isMovable ? POPS_SILENCE_MS : Infinity;
        connection.isMovable = isMovable;
        if (isMovable) this.watch();
        // The attempts of a pop share one wait.
        const leftMs = isPop ? Math.max(0, Math.round(waitEnd - now)) : waitMs;
        const query = isPop && leftMs ? `&wait=true&timeout=${leftMs}` : "";
        const silentAt = now + leftMs + Math.min(timeoutMs * ATTEMPT_SHARE, deadline - now);
        token = this.token.header;
        return readOrFail(address, await abortable(connection.ask(method, target + query, body, silentAt), signal), read);
      } catch (failure) {
        signal?.throwIfAborted();
        error = own(failure);
      } finally {
        if (connection) this.#release(connection);
      }
      if (error.status === 401) {
        error = await abortable(this.token.renew(token, error, !hasRenewed), signal);
        hasRenewed = true;
        if (!error) continue;
      }
      if (!isUnserved(error)) {
        if (!isOutage(error)) throw error;
        doubt = error;
      }
      if (!isAboutOwner(error)) this.failOver(address);
      last = error;
      const pauseMs = this.backoffMs(++failures, error);
      if (performance.now() + pauseMs >= deadline || (pauseMs && stop?.aborted) || request.isOnce || (doubt && !isRepeatable)) break;
      await this.pause(pauseMs, signal, stop);
    }
    throw doubt ?? last ?? new QueenError("unreachable", "no connection took the request before its timeout");
  }

  close() {
    this.isClosed = true;
    this.#closing.abort(closed());
    for (const connection of this.connections) connection.close(closed());
  }

  async #leaveIfSilent() {
    this.#isWatching = true;
    for (let address; address !== this.current; ) {
      const watched = (address = this.current);
      if (!(await untilSilent(watched, this.connections, (signal) => this.#ping(watched, signal))) || this.isClosed) continue;
      this.failOver(watched);
      for (const connection of [...this.connections].filter((it) => it.address === watched)) {
        if (connection.isMovable) connection.close(new QueenError("timeout", `${watched.url} has not answered a ping`));
        else if (connection.parser.onLines) connection.onChange();
      }
    }
    this.#isWatching = false;
  }

  /** @param {Address} address @param {AbortSignal} signal */
  async #ping(address, signal) {
    const connection = (address === this.current && this.#takeIdle(performance.now())) || (await this.connect(address, Infinity, signal));
    connection.silenceMaxMs = Infinity;
    connection.isMovable = false;
    await abortable(connection.ask("POST", "ephemeral/requests", '{"requests":[]}', Infinity), signal).finally(() => this.#release(connection));
  }

  /** @param {number} now */
  #takeIdle(now) {
    for (let connection; (connection = this.#idle.pop()); connection.close()) {
      if (connection.address === this.current && connection.isUsable(now)) return connection;
    }
    return undefined;
  }

  /** @param {Connection} connection */
  #release(connection) {
    if (connection.error || connection.awaited.length || this.#idle.length >= IDLE_CONNECTIONS_MAX) connection.close();
    else this.#idle.push(connection);
  }
}

/** @template T @param {Address} address @param {string} body @param {(body: string) => T} read */
function readOrFail(address, body, read) {
  try {
    return read(body);
  } catch (cause) {
    if (cause instanceof QueenError) throw cause;
    throw new QueenError("bad_response", `${address.url} has sent an unexpected body: ${body.slice(0, 200)}`, { cause });
  }
}
