// The newest messages or dead letters of a durable queue. They may be large, so they are read on request only.

/** @import { Envelope, Message } from "./answers.js" */
/** @import { Address } from "./links.js" */

import { asApiError, get } from "./api.js";
import { addRemark, byId, element, facts, setText } from "./dom.js";
import * as format from "./format.js";

const MESSAGES_MAX = 20;
const PREVIEW_CHARS_MAX = 300;
const PAYLOAD_CHARS_MAX = 20_000;
const HEX_BYTES_MAX = 256;

/**
 * Makes a value that `JSON.stringify` writes as given. Older browsers lack it.
 * @type {((text: string) => object) | undefined}
 */
const rawJson = Reflect.get(JSON, "rawJSON");

export class MessageList {
  #route;
  #query;
  #ifEmpty;
  #remark;
  #list = element("div", "messages");
  /** @type {Address | null} */
  #address = null;
  /** The queue for which a request is under way. @type {Address | null} */
  #loading = null;

  /** @param {HTMLElement} panel @param {string} route @param {Record<string, string>} query @param {string} ifEmpty */
  constructor(panel, route, query, ifEmpty) {
    this.#route = route;
    this.#query = query;
    this.#ifEmpty = ifEmpty;
    this.#remark = addRemark(panel);
    const refresh = element("button", "", "Refresh");
    refresh.addEventListener("click", () => this.#load());
    byId("queue").addEventListener("refresh", () => this.#load());
    this.#remark.after(refresh);
    panel.append(this.#list);
  }

  /** @param {Address} address */
  open(address) {
    this.#address = address;
    this.#list.replaceChildren(element("p", "empty", "Loading…"));
    setText(this.#remark, "");
    this.#load();
  }

  async #load() {
    const address = this.#address;
    if (!address || address === this.#loading) return;
    this.#loading = address;
    const query = { ...this.#query, queue: address.name, limit: String(MESSAGES_MAX) };
    let content;
    try {
      /** @type {{messages: Message[]}} */
      const { messages } = await get(this.#route, { query, tenant: address.tenant, parse: parseExactly });
      content = messages.length > 0 ? messages.map(entry) : [element("p", "empty", this.#ifEmpty)];
    } catch (error) {
      content = [element("p", "empty bad", `${asApiError(error).message}.`)];
    } finally {
      if (this.#loading === address) this.#loading = null;
    }
    if (address !== this.#address) return;
    this.#list.replaceChildren(...content);
    setText(this.#remark, `as of ${format.clock(Date.now())}${rawJson ? "" : "; this browser rounds long numbers"}`);
  }
}

/** Parses JSON, but keeps the digits of numbers that JavaScript would write differently. @param {string} text */
function parseExactly(text) {
  /** @param {string} _ @param {unknown} value @param {{source: string}} [context] */
  const keep = (_, value, context) =>
    rawJson && context && typeof value === "number" && String(value) !== context.source
      ? rawJson(context.source)
      : value;
  return JSON.parse(text, keep);
}

/** One line that unfolds to the whole message. @param {Message} message */
function entry(message) {
  const record = kafkaRecord(message.data);
  const payload = message.payloadAvailable === false ? "(damaged)" : (record?.value ?? pretty(message.data));
  const preview = oneLine(payload);
  const state = message.status?.replace("_", " ") ?? (message.errorMessage || "no reason given");
  const isFailed = message.status === undefined || message.status === "dead_letter";
  const summary = element(
    "summary",
    "",
    element("span", "when", format.clock(Date.parse(message.createdAt))),
    element("code", "", preview),
    element("span", isFailed ? "state warning" : "state", oneLine(state)),
  );
  const details = element("details", "", summary);
  const unfold = () => details.append(factsOf(message, record?.facts ?? []), block(payload));
  details.addEventListener("toggle", unfold, { once: true });
  return details;
}

/** The beginning of a text, with a space for each line end and tab. @param {string} text */
function oneLine(text) {
  return text.slice(0, PAYLOAD_CHARS_MAX).replace(/(\r?\n|\t)[ \t]*/g, " ").slice(0, PREVIEW_CHARS_MAX);
}

/** @param {Message} message @param {string[][]} more */
function factsOf({ partition, transactionId, consumerGroup, errorMessage, retryCount, headers = {} }, more) {
  const all = [["Partition", partition], ["Transaction id", transactionId], ...more];
  for (const [name, value] of Object.entries(headers)) all.push([`Header ${name.slice(0, PREVIEW_CHARS_MAX)}`, value, "lines"]);
  if (consumerGroup !== undefined) {
    all.push(["Group", format.group(consumerGroup)], ["Retries", String(retryCount)], ["Error", errorMessage ?? "", "lines"]);
  }
  return facts(all.map(([label, text, style]) => [label, shortened(text), style]));
}

/** @param {string} payload */
function block(payload) {
  const made = Object.assign(element("pre"), { tabIndex: 0 });
  made.textContent = format.visibleLines(shortened(payload));
  return made;
}

/** @param {string} text */
function shortened(text) {
  const rest = text.length - PAYLOAD_CHARS_MAX;
  return rest > 0 ? `${text.slice(0, PAYLOAD_CHARS_MAX)}… (${format.count(rest)} more characters)` : text;
}

/** @param {unknown} value */
function pretty(value) {
  return JSON.stringify(value, null, 2);
}

/** The Kafka record in a payload, or null if the payload is no envelope. @param {unknown} payload */
function kafkaRecord(payload) {
  const members = Object.keys(Object(payload)).sort().join();
  if (!/^(h,)?k,t,v$/.test(members)) return null;
  const { h = [], k, v } = /** @type {Envelope} */ (payload);
  try {
    const headers = h.map((header) => [`Header ${header.k.slice(0, PREVIEW_CHARS_MAX)}`, decoded(header.v), "lines"]);
    return { value: prettyIfJson(decoded(v)), facts: [["Kafka key", decoded(k)], ...headers] };
  } catch {
    // JSON that only has the same names.
    return null;
  }
}

/** Bytes as text if they are text, and else in hexadecimal. Throws if this is no base64. @param {unknown} base64 */
function decoded(base64) {
  if (base64 === null) return "null";
  if (typeof base64 !== "string") throw new TypeError("not base64");
  const bytes = Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
  const text = new TextDecoder().decode(bytes);
  if (!/\ufffd|(?![\t\n\r])\p{Cc}/u.test(text)) return text;
  const hex = Array.from(bytes.subarray(0, HEX_BYTES_MAX), (byte) => byte.toString(16).padStart(2, "0")).join(" ");
  return `${format.size(bytes.length)}, binary:\n${hex}${bytes.length > HEX_BYTES_MAX ? " …" : ""}`;
}

/** @param {string} text */
function prettyIfJson(text) {
  try {
    return rawJson ? pretty(parseExactly(text)) : text;
  } catch {
    return text;
  }
}
