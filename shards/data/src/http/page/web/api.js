// Requests to the broker. Behind a load balancer, each may reach another one.

import { size } from "./format.js";
import { currentToken } from "./token.js";

/** Where the page was opened, with the path prefix of a proxy. */
export const BASE = new URL(".", location.origin + location.pathname).href;

/** Larger answers would make the tab hang. */
const ANSWER_BYTES_MAX = 32 * 2 ** 20;

/** How often a request is sent before the page gives up on reaching a broker that can answer it. */
const ATTEMPTS_MAX = 8;

/** The page's own code for a request that a broker has refused because it does not know it yet. */
const OLDER_RELEASE = "older_release";

/** A request that has failed. `status` is 0 if there was no answer. */
export class ApiError extends Error {
  /** @param {number} status @param {string} code @param {string} message */
  constructor(status, code, message) {
    super(message);
    this.status = status;
    this.code = code;
  }

  /** Whether the same request would be refused again. */
  get isFinal() {
    return this.status >= 400 && this.status < 500 && this.status !== 429 && this.code !== OLDER_RELEASE;
  }
}

/**
 * @typedef {object} Options
 * @property {Record<string, string>} [query]
 * @property {string | null} [tenant]
 * @property {number} [timeoutMs]
 * @property {(text: string) => unknown} [parse]
 * @property {(answer: any) => boolean} [isWanted] False for the answer of an older broker, which ignored a parameter.
 */

/** A template tag for a route with names in it. @param {TemplateStringsArray} parts @param {...string} names */
export function path(parts, ...names) {
  if (names.some((name) => /^\.\.?$/.test(name))) throw new ApiError(400, "", "A browser cannot put this name into a path");
  return String.raw(parts, ...names.map(encodeURIComponent));
}

/**
 * The JSON of a route below /api/v1. Throws an `ApiError`.
 * @param {string} route
 * @param {Options} options
 * @returns {Promise<any>}
 */
export function get(route, options = {}) {
  return send(route, null, options);
}

/** The same for a request that changes something. @param {string} route @param {object} body @param {string | null} tenant */
export function post(route, body, tenant) {
  return send(route, JSON.stringify(body), { tenant });
}

/**
 * Repeats a request that has reached an older broker, and a GET that a proxy has passed to a dead one.
 * @param {string} route @param {string | null} json @param {Options} options
 */
async function send(route, json, options) {
  for (let attempt = 1; ; attempt++) {
    const isLast = attempt === ATTEMPTS_MAX;
    try {
      const answer = await sendOnce(route, json, options);
      if (isLast || (options.isWanted?.(answer) ?? true)) return answer;
    } catch (error) {
      const { status, code } = asApiError(error);
      if (isLast || !(code === OLDER_RELEASE || (status === 502 && json === null))) throw error;
    }
  }
}

/** @param {string} route @param {string | null} json @param {Options} options @returns {Promise<any>} */
async function sendOnce(route, json, { query = {}, tenant = null, timeoutMs = 30_000, parse = JSON.parse }) {
  const url = new URL(`api/v1/${route}`, BASE);
  url.search = Object.entries(query)
    .map(([name, value]) => `${name}=${encodeURIComponent(value)}`)
    .join("&");
  const { status, text } = await read(url, json, tenant, timeoutMs);
  let body;
  try {
    body = parse(text);
  } catch {
    // A proxy's error page, for example.
    throw new ApiError(status, "", `The answer has the status ${status}, and is not the broker's JSON`);
  }
  if (status === 200) return body;
  // The errors of locks and timers have their sentence in `detail`.
  const { code = "", error = `The answer has the status ${status}`, detail = error } = Object(body);
  if (code === "no_such_route" || (status === 400 && String(error).includes("unknown option"))) {
    throw new ApiError(status, OLDER_RELEASE, "The broker that answered runs an older release, which lacks this");
  }
  throw new ApiError(status, String(code), String(detail));
}

/** @param {URL} url @param {string | null} body @param {string | null} tenant @param {number} timeoutMs */
async function read(url, body, tenant, timeoutMs) {
  const token = currentToken();
  /** @type {Record<string, string>} */
  const headers = {};
  // Other sites cannot send these without the broker's consent.
  if (body !== null) Object.assign(headers, { "content-type": "application/json", "x-queen-page": "1" });
  if (token) headers.authorization = `Bearer ${token}`;
  if (tenant) headers["x-queen-tenant"] = encodeURIComponent(tenant);
  const signal = AbortSignal.timeout(timeoutMs);
  try {
    const response = await fetch(url, { method: body === null ? "GET" : "POST", body, headers, signal, cache: "no-store" });
    const bytes = Number(response.headers.get("content-length"));
    if (bytes > ANSWER_BYTES_MAX) {
      await response.body?.cancel();
      throw new ApiError(response.status, "", `The answer has ${size(bytes)}, which is too much for this page`);
    }
    return { status: response.status, text: await response.text() };
  } catch (error) {
    if (error instanceof ApiError) throw error;
    throw new ApiError(0, "", signal.aborted ? `No answer came within ${timeoutMs / 1000} s` : "The connection failed");
  }
}

/** The error of a request. Any other is a bug, and is thrown again. @param {unknown} error */
export function asApiError(error) {
  if (error instanceof ApiError) return error;
  throw error;
}
