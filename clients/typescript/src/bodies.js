// The parts of requests that several routes share.
import { randomUUIDv7 } from "node:crypto";
import * as check from "./check.js";
/** @import { Push } from "./api.js" */

const DELAY_MAX_MS = 90 * 86_400_000;

/** The JSON of a payload, in which `undefined` is `null`. @param {unknown} payload */
export function encode(payload) {
  const json = JSON.stringify(payload ?? null);
  if (json === undefined) throw new TypeError(`a ${typeof payload} cannot be encoded as JSON`);
  return json;
}

/** The JSON of an object with a further member that is encoded already. @param {object} members @param {string} name @param {string} json */
export const withMember = (members, name, json) => `${JSON.stringify(members).slice(0, -1)},"${name}":${json}}`;

/** A name as a part of a URL. @param {string} name */
export function escaped(name) {
  if (/\p{Surrogate}/u.test(name)) throw new TypeError(`the name ${JSON.stringify(name)} has half a surrogate pair`);
  return encodeURIComponent(name).replaceAll(".", "%2E");
}

/** @param {string} path @param {Record<string, string | number | boolean | undefined>} query */
export function targetOf(path, query) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined);
  return `${path}?${given.map(([name, value]) => `${name}=${escaped(String(value))}`).join("&")}`;
}

/** @param {Push} push */
export function itemOf(push) {
  const { queue, partition, id } = namesOf(push);
  return { id, json: withMember({ queue, partition, transactionId: id, headers: push.headers }, "payload", encode(push.payload)) };
}

/** Without a key, it is named after its message and that one's partition, so that only a repeat replaces it. @param {Push} push @param {string} [key] */
export function timerOf(push, key) {
  const { queue, partition, id } = namesOf(push);
  const delayMs = check.ms("delayMs", push.delayMs, 0, DELAY_MAX_MS);
  const payload = Buffer.from(encode(push.payload)).toString("base64");
  const timerKey = key ?? `push:${partition?.length ?? 0}:${partition ?? ""}:${id}`;
  return { op: "schedule", queue, timerKey, partition, delayMs, txn: id, payload, headers: push.headers };
}

/** How many of the first items fit into a batch. It takes at least one. @template T @param {T[]} items @param {(item: T) => string} jsonOf @param {number} bytesMax */
export function fitting(items, jsonOf, bytesMax, countMax = Infinity) {
  let count = 0;
  for (let bytes = 0; count < Math.min(items.length, countMax); count++) {
    bytes += Buffer.byteLength(jsonOf(items[count]));
    if (count && bytes > bytesMax) break;
  }
  return count;
}

/** @param {Push} push */
function namesOf({ queue, partition, transactionId }) {
  // The broker deduplicates ids that begin with their time without reading its store.
  const id = check.optionalText("transactionId", transactionId) ?? randomUUIDv7();
  return { queue: check.text("queue", queue), partition: check.optionalText("partition", partition), id };
}
