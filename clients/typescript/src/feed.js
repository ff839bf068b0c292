// A worker's connection to the route `serve`, and the credit that stands on it. `Server` decides what it sends.
// It handles no trouble. It takes no more requests then, and closes after its last response, so no delivery is lost.
import { performance } from "node:perf_hooks";
import { ATTEMPT_SHARE } from "./brokers.js";
import { isOutage, isUnserved } from "./errors.js";
import { POPS_SILENCE_MS } from "./silence.js";
import { POP_WAIT_MS } from "./workers.js";
/** @import { Brokers } from "./brokers.js" */
/** @import { Connection } from "./connection.js" */
/** @import { QueenError } from "./errors.js" */
/** @import { Exchanged, Reply } from "./serve.js" */

export const ROUTE = "ephemeral/serve";

export class Feed {
  /** At most this many calls may still arrive. */
  credit = 0;
  isEnding = false;
  /** Set if requests have ended with an unknown outcome. @type {QueenError | undefined} */
  error;
  #brokers;
  #onLine;
  #onEnd;
  /** The requests whose responses have not ended. @type {{ replies: Reply[], batch: number }[]} */
  #sent = [];
  /** The sum of their batches. */
  #granted = 0;
  /** The credit that the current response passes on. */
  #open = 0;
  #isStopping = false;

  /**
   * @param {Brokers} brokers @param {Connection} connection @param {(line: Exchanged) => void} onLine
   * @param {(unserved: Reply[]) => void} onEnd Is called at the end of each response, with the replies that have to be sent again.
   */
  constructor(brokers, connection, onLine, onEnd) {
    this.connection = connection;
    this.#brokers = brokers;
    this.#onLine = onLine;
    this.#onEnd = onEnd;
    connection.parser.onLines = (lines) => this.#onLines(lines);
    connection.silenceMaxMs = POPS_SILENCE_MS;
    connection.isMovable = true;
  }

  /** If not, it closes as soon as no response is open. */
  takesRequests() {
    const { connection } = this;
    this.isEnding ||= connection.address !== this.#brokers.current || !connection.isUsable(performance.now());
    if (this.isEnding && !this.#sent.length) connection.close();
    return !this.isEnding;
  }

  /** @param {string} body @param {Reply[]} replies @param {number} batch */
  send(body, replies, batch) {
    this.#sent.push({ replies, batch });
    this.#granted += batch;
    this.credit += batch;
    this.connection.send("POST", ROUTE, body, this.#onResponse);
    this.connection.expireAt(performance.now() + POP_WAIT_MS + this.#brokers.timeoutMs * ATTEMPT_SHARE);
    this.#brokers.watch();
  }

  /** @param {string} lines */
  #onLines(lines) {
    // The request has been served.
    this.#sent[0].replies = [];
    for (let start = 0, end; (end = lines.indexOf("\n", start)) >= 0; start = end + 1) {
      if (end === start) continue;
      /** @type {Exchanged} */
      const line = JSON.parse(lines.slice(start, end));
      if (line.open !== undefined) {
        this.#open = line.open;
      } else if (line.stopping) {
        this.isEnding = this.#isStopping = true;
        this.#brokers.failOver(this.connection.address);
      } else if (line.popError) {
        this.isEnding = true;
      } else {
        this.credit -= line.messages?.length ?? 0;
        this.#onLine(line);
      }
    }
  }

  /** @type {import("./connection.js").Done} */
  #onResponse = (response) => {
    const [{ replies, batch }] = this.#sent;
    this.#sent.shift();
    this.#granted -= batch;
    this.credit = this.#open + this.#granted;
    this.#open = 0;
    if (!this.#sent.length) this.connection.expireAt(Infinity);
    if (typeof response !== "string") {
      this.isEnding = true;
      if (response.status || this.#isStopping || isUnserved(response)) return this.#onEnd(replies);
      this.error = response;
      if (isOutage(response)) this.#brokers.failOver(this.connection.address);
    }
    this.#onEnd([]);
  };
}
