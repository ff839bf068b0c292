// The caller's side of request and reply. A call is queued in a `Pool` until a `Channel` takes it, and is open there until its line
// arrives. One channel carries all calls if pipelining reaches the broker. Behind an HTTP proxy, each open batch needs its own.
import { performance } from "node:perf_hooks";
import { PROBE_AGAIN_MS } from "./brokers.js";
import { Channel, EMPTY_BATCH, ROUTE } from "./channel.js";
import { QueenError, closed, isAboutOwner, isOutage, isUnserved, own } from "./errors.js";
import { nothing, onAbort, polled } from "./waiting.js";
/** @import { Address } from "./address.js" */
/** @import { Brokers } from "./brokers.js" */

const OPEN_CALLS_MAX = 10_000;
const CHANNELS_MAX = 256;
// Beyond that, only calls to queues with few open batches get a channel. So a service that is down does not stop calls to the others.
const SPARE_CHANNELS_MAX = 768;
const BATCHES_OF_QUEUE_MAX = 8;
// A larger call has a channel to itself, because the broker closes the connection of a body above its limit.
export const BATCH_BYTES_MAX = 60_000;
// For a call's id and times.
const FRAME_BYTES = 60;
const SWEEP_MS = 100;

export class Call {
  /** Its pool sets it. */
  id = 0;
  /** Halved whenever its batch is refused, until the call that is to blame is alone. */
  batchMax = Infinity;
  failures = 0;
  hasRenewed = false;
  isSettled = false;
  forgetSignal = nothing;
  #resolve;
  #reject;

  /**
   * @param {string} queue @param {string} members The JSON of all but its id and times. @param {number} timeoutMs
   * @param {AbortSignal | undefined} signal @param {(reply: any) => void} resolve @param {(error: unknown) => void} reject
   */
  constructor(queue, members, timeoutMs, signal, resolve, reject) {
    this.queue = queue;
    this.members = members;
    this.bytes = Buffer.byteLength(members) + FRAME_BYTES;
    this.deadline = performance.now() + timeoutMs;
    this.signal = signal;
    this.#resolve = resolve;
    this.#reject = reject;
  }

  /** @param {unknown} reply */
  succeed(reply) {
    this.#settle();
    this.#resolve(reply);
  }

  /** @param {unknown} error */
  fail(error) {
    this.#settle();
    this.#reject(error);
  }

  #settle() {
    this.isSettled = true;
    this.members = "";
    this.forgetSignal();
  }
}

/** Channels, and the calls that wait for one. They share one timer, which also keeps the process alive for them. */
export class Pool {
  /** @type {Set<Channel>} */
  channels = new Set();
  /** @type {Call[]} */
  #queued = [];
  /** @type {Map<Address, number>} */
  #proxiedUntil = new Map();
  #isForLarge;
  #nextId = 0;
  #isConnecting = false;
  #isFlushDue = false;
  #isSweepDue = false;
  /** Whether no other call is likely to follow the next one in the same turn of the loop. */
  #isAlone = true;

  /** @param {Brokers} brokers @param {boolean} isForLarge */
  constructor(brokers, isForLarge) {
    this.brokers = brokers;
    this.#isForLarge = isForLarge;
  }

  /** @param {Call} call */
  start(call) {
    call.id = this.#nextId++;
    if (call.signal) call.forgetSignal = onAbort(call.signal, () => this.#cancel(call));
    this.enqueue(call, this.#isAlone);
  }

  /** @param {Call} call */
  enqueue(call, isSentAtOnce = false) {
    if (this.brokers.isClosed) return call.fail(closed());
    this.#queued.push(call);
    if (isSentAtOnce && !this.#isFlushDue) {
      this.#isAlone = false;
      this.#flush();
    } else {
      this.flushSoon();
    }
    if (!this.#isSweepDue) this.#sweepLater();
  }

  /**
   * Queues a call again if it has certainly not run, and else fails it.
   * @param {Call} call @param {QueenError} failure @param {string} [token] That of a refused request. A call's own 401 may come after it has run.
   */
  async retry(call, failure, token) {
    /** @type {QueenError | undefined} */
    let error = failure;
    if (error.status === 401 && token !== undefined) {
      error = await this.brokers.token.renew(token, error, !call.hasRenewed);
      call.hasRenewed = true;
    }
    if (error) {
      const pauseMs = this.brokers.backoffMs(++call.failures, error);
      if (!isUnserved(error) || performance.now() + pauseMs >= call.deadline) return call.fail(error);
      await this.brokers.pause(pauseMs, call.signal);
    }
    if (!call.isSettled) this.enqueue(call);
  }

  /** @param {number} count */
  onReplies(count) {
    if (count) this.#isAlone = count === 1;
    this.flushSoon();
  }

  flushSoon() {
    if (!this.#queued.length || this.#isFlushDue) return;
    this.#isFlushDue = true;
    setImmediate(this.#flush);
  }

  close() {
    for (const call of this.#queued.splice(0)) call.fail(closed());
  }

  /** @param {Call} call */
  #cancel(call) {
    call.fail(call.signal?.reason);
    for (const channel of this.channels) if (channel.open.has(call.id)) channel.cancel(call.id);
  }

  /** Sends one batch, and leaves the next to the next turn of the loop. */
  #flush = () => {
    this.#isFlushDue = false;
    const now = performance.now();
    let room = OPEN_CALLS_MAX;
    for (const channel of this.channels) room -= channel.open.size;
    if (this.channels.size >= CHANNELS_MAX) room = Math.min(room, this.#bringForward());
    if (room <= 0 || !this.#queued.length) return;
    for (const channel of this.channels) {
      if (!channel.takesCalls(now)) continue;
      if (channel.connection.needsCheck(now)) {
        this.#isFlushDue = true;
        void channel.connection.check().then(this.#flush);
      } else if (channel.connection.isWritable) {
        this.#sendBatch(channel, room, now);
      }
      return;
    }
    if (this.#isConnecting) return;
    // An idle one leads to a broker that is no longer in use.
    for (const channel of this.channels) if (!channel.open.size) channel.connection.close();
    if (this.channels.size < CHANNELS_MAX + (this.#isForLarge ? 0 : SPARE_CHANNELS_MAX)) void this.#connect();
  };

  /** Moves the calls that may have a channel to the front of the queue, and returns their number. */
  #bringForward() {
    const busy = [...this.channels].filter((channel) => channel.open.size);
    if (busy.length < CHANNELS_MAX) return Infinity;
    /** @type {Map<string, number>} */
    const batches = new Map();
    for (const channel of busy) {
      for (const queue of new Set(channel.open.values().map((call) => call.queue))) batches.set(queue, (batches.get(queue) ?? 0) + 1);
    }
    const mayGo = (/** @type {Call} */ call) => (batches.get(call.queue) ?? 0) < BATCHES_OF_QUEUE_MAX;
    const front = this.#queued.filter((call) => mayGo(call) && !call.isSettled);
    this.#queued = front.concat(this.#queued.filter((call) => !mayGo(call)));
    return front.length;
  }

  /** @param {Channel} channel @param {number} room @param {number} now */
  #sendBatch(channel, room, now) {
    const calls = [];
    let items = "";
    let bytes = 0;
    let taken = 0;
    for (; taken < this.#queued.length; taken++) {
      const call = this.#queued[taken];
      if (call.isSettled) continue;
      bytes += call.bytes;
      room = Math.min(room, call.batchMax);
      if (items && (bytes > BATCH_BYTES_MAX || calls.length >= room)) break;
      const leftMs = Math.max(1, Math.ceil(call.deadline - now));
      // An older broker knows only `timeout`.
      items += `${items && ","}{"id":${call.id},"timeout":${leftMs},"deadline":${leftMs},${call.members}}`;
      calls.push(call);
    }
    this.#queued = this.#queued.slice(taken);
    if (items) channel.send(calls, items);
    this.flushSoon();
  }

  async #connect() {
    const address = this.brokers.current;
    let token;
    this.#isConnecting = true;
    try {
      const connection = await this.brokers.connect(address);
      token = this.brokers.token.header;
      const isPlain = this.#isForLarge || performance.now() < (this.#proxiedUntil.get(address) ?? 0);
      if (isPlain || (await this.brokers.probe(connection, ROUTE, EMPTY_BATCH))) {
        if (connection.error) throw connection.error;
        this.channels.add(new Channel(this, connection, !isPlain));
      } else {
        this.#proxiedUntil.set(address, performance.now() + PROBE_AGAIN_MS);
      }
    } catch (failure) {
      let error = own(failure);
      if (error.status !== 401 && error.code !== "closed" && !isAboutOwner(error)) this.brokers.failOver(address);
      // No call was sent, so no outcome is in doubt.
      if (isOutage(error) && !isUnserved(error)) error = new QueenError("unreachable", error.message);
      for (const call of this.#queued.splice(0)) void this.retry(call, error, token);
    }
    this.#isConnecting = false;
    this.flushSoon();
  }

  #sweepLater() {
    this.#isSweepDue = true;
    this.brokers.watch();
    setTimeout(() => {
      // Replies may have arrived while the program was busy.
      const now = performance.now();
      void polled().then(() => this.#sweep(now));
    }, SWEEP_MS);
  }

  /** @param {number} now */
  #sweep(now) {
    this.#isSweepDue = false;
    for (const call of this.#queued) {
      if (call.deadline < now) call.fail(new QueenError("unreachable", "no connection took the call before its deadline"));
    }
    this.#queued = this.#queued.filter((call) => !call.isSettled);
    for (const channel of this.channels) channel.sweep(now);
    if (this.#isSweepDue || !(this.#queued.length || [...this.channels].some((channel) => channel.open.size))) return;
    this.flushSoon();
    this.#sweepLater();
  }
}
