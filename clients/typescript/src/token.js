// A client's token, which may come from a function.
import { QueenError, own } from "./errors.js";
import { abortable } from "./waiting.js";

export class Token {
  /** The line that each request has. */
  header = "";
  /** Whether a broker has accepted one. */
  hasWorked = false;
  #ask;
  #timeoutMs;
  /** @type {Promise<void> | undefined} */
  #asking;

  /** @param {import("./api.js").ClientOptions["token"]} source @param {number} timeoutMs */
  constructor(source, timeoutMs) {
    this.#timeoutMs = timeoutMs;
    if (typeof source === "function") this.#ask = source;
    else if (source !== undefined) this.header = headerOf(source);
  }

  /** Asks the function, unless that has given one already. */
  async fetch() {
    if (this.#ask && !this.header) await this.#askOnce();
  }

  /**
   * Takes the 401 of a request with the header `refused`. Returns nothing if it may be sent again at once, and else its error.
   * @param {string} refused @param {QueenError} error @param {boolean} isFirst
   */
  async renew(refused, error, isFirst) {
    if (!this.#ask) return error;
    try {
      if (this.header === refused) await this.#askOnce();
    } catch (failure) {
      return own(failure);
    }
    if (isFirst && this.header !== refused) return undefined;
    // Its issuer may be late. But a token that has never worked is a mistake.
    return this.hasWorked ? new QueenError("token_unavailable", `the function has no valid token: ${error}`) : error;
  }

  /** Requests that are refused together share one call. */
  #askOnce() {
    return (this.#asking ??= this.#replace().finally(() => (this.#asking = undefined)));
  }

  async #replace() {
    const limit = new AbortController();
    const timer = setTimeout(() => limit.abort(new Error(`it has not returned in ${this.#timeoutMs} ms`)), this.#timeoutMs);
    try {
      this.header = headerOf(await abortable(Promise.resolve(this.#ask?.()), limit.signal));
    } catch (cause) {
      throw new QueenError("token_unavailable", `the function for the token has failed: ${cause}`, { cause });
    } finally {
      clearTimeout(timer);
    }
  }
}

/** @param {unknown} token */
function headerOf(token) {
  if (typeof token === "string" && /^[ -~]+$/.test(token)) return `authorization: Bearer ${token}\r\n`;
  throw new TypeError("a token must be a string that is not empty, without line breaks or other characters that no header may have");
}
