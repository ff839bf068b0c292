// Popped messages, and their leases. A lease is kept beside its message, which so stays plain data.
import { escaped, targetOf } from "./bodies.js";
import * as check from "./check.js";
/** @import { Message } from "./api.js" */

const ERROR_CHARACTERS_MAX = 2000;

/**
 * An ephemeral message has no ids here. `isSettled` says that an ack or a transaction has settled it, so that `work` need not.
 * @typedef {{ group: string | undefined, partitionId?: string, leaseId?: string, isSettled: boolean }} Lease
 */

/** @type {WeakMap<Message, Lease>} */
const leases = new WeakMap();

/** @param {Message} message */
export function leaseOf(message) {
  const lease = leases.get(message);
  if (!lease) throw new TypeError("`message` must be the object that a pop or `work` has given, not a copy");
  return lease;
}

/** @param {string} queue @param {string | undefined} group @param {string | undefined} partition @param {number} batch @param {number} [leaseSeconds] */
export function popTarget(queue, group, partition, batch, leaseSeconds) {
  const within = partition === undefined ? "" : `/partition/${escaped(check.text("partition", partition))}`;
  const query = { consumerGroup: check.optionalText("group", group), batch, leaseSeconds, subscriptionMode: group && "all" };
  return targetOf(`pop/queue/${escaped(check.text("queue", queue))}${within}`, query);
}

/** The messages in the response to a pop of either kind. @param {string} body @param {string} queue @param {string | undefined} group @returns {Message<any>[]} */
export function messagesOf(body, queue, group) {
  return (body ? JSON.parse(body).messages : []).map((/** @type {any} */ it) => {
    const { partition, partitionId, leaseId } = it;
    const [payload, id, attempts] = "transactionId" in it ? [it.data, it.transactionId, it.deliveryAttempt] : [it.payload, it.id, it.attempts];
    const message = { payload, headers: headersOf(it.headers), queue, partition, id, attempts };
    leases.set(message, { group, partitionId, leaseId, isSettled: false });
    return message;
  });
}

/** With the queue option `kafkaPayload`, they are a list whose values need not be text. @param {any} headers @returns {Record<string, string>} */
export function headersOf(headers) {
  if (!Array.isArray(headers)) return headers ?? {};
  return Object.fromEntries(headers.filter(({ value }) => typeof value === "string").map(({ key, value }) => [key, value]));
}

/** @param {Message} message @param {string} status @param {string} [error] @param {number} [retryAfterMs] */
export function ackOf(message, status, error, retryAfterMs) {
  const { group, partitionId, leaseId } = leaseOf(message);
  // The broker stores neither a NUL nor half a surrogate pair.
  error = error?.slice(0, ERROR_CHARACTERS_MAX).replace(/\0|\p{Surrogate}/gu, "?");
  return { consumerGroup: group, transactionId: message.id, partitionId, leaseId, status, error, retryAfterMs };
}
