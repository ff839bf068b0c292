// The operations on queues: push, pop and ack, and for durable ones options, timers, transactions and dead letters. api.d.ts describes them.
import { performance } from "node:perf_hooks";
import { encode, fitting, itemOf, targetOf, timerOf, withMember } from "./bodies.js";
import * as check from "./check.js";
import { QueenError } from "./errors.js";
import { ackOf, headersOf, leaseOf, messagesOf, popTarget } from "./messages.js";
import { BATCH_BYTES_MAX, Pusher } from "./pushes.js";
import { Semaphore } from "./waiting.js";
/** @import { Client as Api, Message, MessageHeaders, Push } from "./api.js" */
/** @import { Brokers } from "./brokers.js" */
/** @import { Signal } from "./waiting.js" */

// Requests in flight that have a connection each. Pops do not count, because they may wait for these, and neither do renewals.
const POSTS_MAX = 64;
const TIMERS_MAX = 256;
const LETTERS_MAX = 1000;
const NO_GROUP = "__QUEUE_MODE__";
// A redrive responds after this time at the latest, and counts at most this many letters that remain.
const REDRIVE_MS = 10_000;
const REMAINING_MAX = 10_000;

/** @typedef {(own: MessageHeaders | undefined) => MessageHeaders | undefined} AddHeaders */

export class Queues {
  #brokers;
  #headers;
  #pusher;
  #posts = new Semaphore(POSTS_MAX);

  /** @param {Brokers} brokers @param {AddHeaders} headers */
  constructor(brokers, headers) {
    this.#brokers = brokers;
    this.#headers = headers;
    this.#pusher = new Pusher(brokers);
  }

  /** @type {Api["push"]} */
  async push(queue, payload, options = {}) {
    const { signal, headers, ...more } = check.options(options, ["partition", "headers", "transactionId", "delayMs", "signal"]);
    const push = { queue, payload, headers: this.#headers(headers), ...more };
    if (push.delayMs !== undefined) return (await this.#schedule([timerOf(push)], signal))[0];
    const { id, json } = itemOf(push);
    await this.#pusher.push(queue, json, signal);
    return id;
  }

  /** @type {Api["pushMany"]} */
  async pushMany(queue, payloads, options = {}) {
    const { partition, headers, delayMs, signal } = check.options(options, ["partition", "headers", "delayMs", "signal"]);
    const shared = { queue, partition, delayMs, headers: this.#headers(headers) };
    const pushes = check.list("payloads", payloads).map((payload) => ({ ...shared, payload }));
    if (delayMs !== undefined) return this.#schedule(pushes.map((push) => timerOf(push)), signal);
    const items = pushes.map(itemOf);
    await this.#pusher.pushInOrder(queue, items.map((item) => item.json), signal);
    return items.map((item) => item.id);
  }

  /** @type {Api["pop"]} */
  async pop(queue, options = {}) {
    const { group, partition, batch = 1, waitMs = 0, leaseMs, signal } = check.options(options, ["group", "partition", "batch", "waitMs", "leaseMs", "signal"]);
    const target = popTarget(queue, group, partition, check.count("batch", batch), leaseMs === undefined ? leaseMs : check.leaseSeconds(leaseMs));
    return this.#brokers.request({ target, isRepeatable: true, waitMs: check.ms("waitMs", waitMs), signal }, (body) => messagesOf(body, queue, group));
  }

  /** @type {Api["ack"]} */
  async ack(message, options = {}) {
    await this.#settle(message, "completed", check.options(options, ["signal"]));
  }

  /** @type {Api["nack"]} */
  async nack(message, options = {}) {
    const { error, retryAfterMs, signal } = check.options(options, ["error", "retryAfterMs", "signal"]);
    if (error !== undefined && typeof error !== "string") throw new TypeError("`error` must be a string");
    const delayMs = retryAfterMs === undefined ? undefined : check.ms("retryAfterMs", retryAfterMs, 0, Number.MAX_SAFE_INTEGER);
    await this.#settle(message, "failed", { error, retryAfterMs: delayMs, signal });
  }

  /** @type {Api["pushEphemeral"]} */
  async pushEphemeral(queue, payload, options = {}) {
    const { partition, headers, signal } = check.options(options, ["partition", "headers", "signal"]);
    const where = { queue: check.text("queue", queue), partition: check.optionalText("partition", partition) };
    const messages = `[${withMember({ headers: this.#headers(headers) ?? {} }, "payload", encode(payload))}]`;
    await this.#post("ephemeral/push", withMember(where, "messages", messages), false, signal, (it) => it.pushed);
  }

  /** @type {Api["popEphemeral"]} */
  async popEphemeral(queue, options = {}) {
    const { group, partition, batch = 1, waitMs = 0, autoAck, signal } = check.options(options, ["group", "partition", "batch", "waitMs", "autoAck", "signal"]);
    const where = { queue: check.text("queue", queue), group: check.optionalText("group", group), partition: check.optionalText("partition", partition) };
    const target = targetOf("ephemeral/pop", { ...where, batch: check.count("batch", batch), autoAck: autoAck ? true : undefined });
    return this.#brokers.request({ target, isRepeatable: !autoAck, waitMs: check.ms("waitMs", waitMs), signal }, (body) => messagesOf(body, queue, group));
  }

  /** @type {Api["configure"]} */
  async configure(queue, settings = {}, options = {}) {
    const body = JSON.stringify({ queue: check.text("queue", queue), options: settings });
    return this.#post("configure", body, true, check.options(options, ["signal"]).signal, (it) => it.options);
  }

  /** @type {Api["schedule"]} */
  async schedule(queue, key, payload, options) {
    const { partition, headers, delayMs, signal } = check.options(options, ["delayMs", "partition", "headers", "signal"]);
    await this.#schedule([timerOf({ queue, payload, partition, delayMs, headers: this.#headers(headers) }, check.text("key", key))], signal);
  }

  /** @type {Api["cancel"]} */
  async cancel(queue, key, options = {}) {
    const body = JSON.stringify({ operations: [{ op: "cancel", queue: check.text("queue", queue), timerKey: check.text("key", key) }] });
    return this.#post("timers", body, true, check.options(options, ["signal"]).signal, (it) => it.results[0].status === "cancelled");
  }

  /** @type {Api["transaction"]} */
  async transaction(options) {
    const { acks = [], pushes = [], keys = [], signal } = check.options(options, ["acks", "pushes", "keys", "signal"]);
    const messages = check.list("acks", acks);
    if (!messages.every((message) => leaseOf(message).leaseId)) throw new TypeError("a transaction takes only durable messages");
    const operations = messages.map((message) => JSON.stringify({ type: "ack", ...ackOf(message, "completed") }));
    const timers = [];
    for (const given of check.list("pushes", pushes)) {
      check.options(given, ["queue", "payload", "partition", "headers", "transactionId", "delayMs"]);
      /** @type {Push} */
      const push = { ...given, headers: this.#headers(given.headers) };
      if (push.delayMs === undefined) operations.push(`{"type":"push","items":[${itemOf(push).json}]}`);
      else timers.push(timerOf(push));
    }
    const kv = check.list("keys", keys);
    const body = `{"operations":[${operations}]${kv.length ? `,"kv":${encode(kv)}` : ""}${timers.length ? `,"timers":${encode(timers)}` : ""}}`;
    // The broker only knows a repeat by its pushes and acks.
    const results = await this.#post("transaction", body, operations.length > 0 || !kv.length, signal, ({ success, reason, error, results }) => {
      if (!success) throw new QueenError(reason === "ack_rejected" ? "lease_lost" : (reason ?? "bad_response"), error ?? "");
      return results.filter((/** @type {any} */ result) => result.type === "kv");
    });
    for (const message of messages) leaseOf(message).isSettled = true;
    return results;
  }

  /** @type {Api["deadLetters"]} */
  async deadLetters(queue, options = {}) {
    const { group, limit = 100, signal } = check.options(options, ["group", "limit", "signal"]);
    const query = { queue: check.text("queue", queue), consumerGroup: check.optionalText("group", group), limit: check.count("limit", limit, LETTERS_MAX) };
    const letterOf = (/** @type {any} */ it) => ({
      id: it.id,
      payload: it.data,
      headers: headersOf(it.headers),
      partition: it.partition,
      group: it.consumerGroup === NO_GROUP ? undefined : it.consumerGroup,
      error: it.errorMessage,
    });
    return this.#brokers.request({ target: targetOf("dlq", query), isRepeatable: true, signal }, (body) => JSON.parse(body).messages.map(letterOf));
  }

  /** @type {Api["redrive"]} */
  async redrive(queue, options = {}) {
    const { group, ids, signal } = check.options(options, ["group", "ids", "signal"]);
    const chosen = ids === undefined ? ids : check.list("ids", ids);
    if (chosen?.length === 0) return 0;
    const body = JSON.stringify({ queue: check.text("queue", queue), consumerGroup: check.optionalText("group", group), groupOnly: group && true, ids: chosen });
    for (let total = 0, before = Infinity; ; ) {
      const { redriven, remaining } = await this.#brokers.request({ target: "dlq/redrive", body, isRepeatable: true, waitMs: REDRIVE_MS, signal }, JSON.parse);
      total += redriven;
      // Jobs that fail again at once would keep it going.
      if (!redriven || !remaining || (before <= remaining && remaining < REMAINING_MAX)) return total;
      before = remaining;
    }
  }

  /** Returns their transaction ids. @param {ReturnType<typeof timerOf>[]} timers @param {Signal} signal */
  async #schedule(timers, signal) {
    for (const left = [...timers]; left.length; ) {
      const body = JSON.stringify({ operations: left.splice(0, fitting(left, (timer) => timer.payload, BATCH_BYTES_MAX, TIMERS_MAX)) });
      await this.#post("timers", body, true, signal, (it) => this.#pusher.warn(timers[0].queue, it.results[0]));
    }
    return timers.map((timer) => timer.txn);
  }

  /** @param {Message} message @param {"completed" | "failed"} status @param {import("./api.js").NackOptions} options */
  async #settle(message, status, { error, retryAfterMs, signal }) {
    const lease = leaseOf(message);
    if (lease.leaseId) {
      await this.#post("ack", JSON.stringify(ackOf(message, status, error, retryAfterMs)), true, signal, ([result]) => {
        if (!result.success) throw new QueenError("lease_lost", result.error || "the lease has ended");
      });
      lease.isSettled = true;
      return;
    }
    if (error !== undefined || retryAfterMs !== undefined) throw new TypeError("an ephemeral message takes neither `error` nor `retryAfterMs`");
    const body = JSON.stringify({ queue: message.queue, group: lease.group, acks: [{ id: message.id, status }] });
    // The id does not name the lease, so a repeated failure could hit the next delivery.
    await this.#post("ephemeral/ack", body, status === "completed", signal, ({ results: [{ outcome }] }) => {
      if (outcome === "acked" || outcome === "redelivered") return;
      throw new QueenError(outcome === "unavailable" ? "unreachable" : "lease_lost", `the ack's outcome is ${outcome}`);
    });
  }

  /** @template T @param {string} target @param {string} body @param {boolean} isRepeatable @param {Signal} signal @param {(json: any) => T} read */
  #post(target, body, isRepeatable, signal, read) {
    const began = performance.now();
    const send = () => this.#brokers.request({ target, body, isRepeatable, signal, spentMs: performance.now() - began }, (it) => read(JSON.parse(it)));
    return this.#posts.run(send, this.#brokers.timeoutMs, signal);
  }
}
