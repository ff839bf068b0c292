// Requests to the broker. The page sends nothing but GET.

import { size } from "./format.js";
import { currentToken } from "./token.js";

/** Where the page was opened, with the path prefix of a proxy. */
export const BASE = new URL(".", location.origin + location.pathname).href;

/** Larger answers would make the tab hang. */
const ANSWER_BYTES_MAX = 32 * 2 ** 20;

/** A request that has failed. `status` is 0 if there was no answer. */
export class ApiError extends Error {
  /** @param {number} status @param {string} code @param {string} message */
  constructor(status, code, message) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

/**
 * @typedef {object} Options
 * @property {Record<string, string>} [query]
 * @property {string | null} [tenant]
 * @property {number} [timeoutMs]
 * @property {(text: string) => unknown} [parse]
 */

/**
 * The JSON of a route below /api/v1. Throws an `ApiError`.
 * @param {string} route
 * @param {Options} options
 * @returns {Promise<any>}
 */
export async function get(route, { query = {}, tenant = null, timeoutMs = 30_000, parse = JSON.parse } = {}) {
  const url = new URL(`api/v1/${route}`, BASE);
  url.search = Object.entries(query)
    .map(([name, value]) => `${name}=${encodeURIComponent(value)}`)
    .join("&");
  const { status, text } = await read(url, tenant, timeoutMs);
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
  throw new ApiError(status, String(code), String(detail));
}

/** @param {URL} url @param {string | null} tenant @param {number} timeoutMs */
async function read(url, tenant, timeoutMs) {
  const token = currentToken();
  /** @type {Record<string, string>} */
  const headers = {};
  if (token) headers.authorization = `Bearer ${token}`;
  if (tenant) headers["x-queen-tenant"] = encodeURIComponent(tenant);
  const signal = AbortSignal.timeout(timeoutMs);
  try {
    const response = await fetch(url, { headers, signal, cache: "no-store" });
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
