// Keeps one panel of a queue's view up to date. Each panel has its own requests, so a slow one holds up no other.

/** @import { ApiError } from "./api.js" */
/** @import { Address } from "./links.js" */

import { asApiError } from "./api.js";
import { byId, element, replaceText } from "./dom.js";
import { Poller } from "./poller.js";

const PAUSE_MS_MIN = 5000;
const PAUSE_MS_MAX = 120_000;

/** The pause is this many times as long as the reading took, so that a huge queue is counted less often. */
const PAUSE_FACTOR = 20;

/** Has all panels read again at once, because an action has changed the queue. */
export function refreshPanels() {
  // Selected text would keep its table from changing.
  getSelection()?.removeAllRanges();
  byId("queue").dispatchEvent(new Event("refresh"));
}

/**
 * @template Reading
 * @typedef {object} Source
 * @property {(address: Address) => Promise<Reading>} read
 * @property {(reading: Reading, address: Address) => string | void} show Returns a warning, if there is one.
 * @property {(failure: ApiError) => string} [explain]
 * @property {boolean} [isCheap] Whether a slow reading means a slow member, and no reason to pause longer.
 */

/** @template Reading */
export class Watch {
  #panel;
  #source;
  #problem = Object.assign(element("p", "notice warning"), { role: "status" });
  #poller = new Poller(() => this.#refresh());
  /** @type {Address | null} */
  #address = null;

  /** @param {HTMLElement} panel @param {Source<Reading>} source */
  constructor(panel, source) {
    this.#panel = panel;
    this.#source = source;
    this.#problem.id = `${panel.id}-problem`;
    panel.querySelector("header")?.after(this.#problem);
    byId("queue").addEventListener("refresh", () => this.#poller.wake());
  }

  /** Follows a queue, or none. What the panel showed before is hidden at once. @param {Address | null} address */
  open(address) {
    this.#address = address;
    this.#panel.classList.add("unread");
    this.#panel.classList.remove("stale");
    replaceText(this.#problem, "");
    this.#poller.wake();
  }

  async #refresh() {
    const address = this.#address;
    if (!address) return null;
    const startedMs = performance.now();
    try {
      const reading = await this.#source.read(address);
      if (address !== this.#address) return null;
      replaceText(this.#problem, this.#source.show(reading, address) ?? "");
      this.#panel.classList.remove("unread", "stale");
    } catch (error) {
      const failure = asApiError(error);
      if (address === this.#address) this.#showFailure(failure);
      // Asking again would only add to the broker's refusals. A new token opens the view anew.
      return failure.isFinal ? null : PAUSE_MS_MIN;
    }
    const pauseMs = this.#source.isCheap ? 0 : (performance.now() - startedMs) * PAUSE_FACTOR;
    return Math.min(Math.max(pauseMs, PAUSE_MS_MIN), PAUSE_MS_MAX);
  }

  /** @param {ApiError} failure */
  #showFailure(failure) {
    const stale = this.#panel.classList.contains("unread") ? "" : " The figures are stale.";
    this.#panel.classList.add("stale");
    replaceText(this.#problem, `${this.#source.explain?.(failure) ?? failure.message}.${stale}`);
  }
}
