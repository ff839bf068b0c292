// The error types, and which errors allow another attempt.
/** @import { ErrorDetails } from "./api.js" */

/**
 * A line of `requests`, the result of a part of `exchange`, or the body of an error.
 * @typedef {{ id?: number, reply?: unknown, open?: number, stopping?: boolean, status?: number, code?: string, error?: string,
 *   retryAfterMs?: number, reason?: string, notSent?: boolean, workerError?: { code: string, message?: string } }} Outcome
 */

export class QueenError extends Error {
  /** @param {string} code @param {string} message @param {ErrorDetails} details */
  constructor(code, message, { status, retryAfterMs, reason, cause } = {}) {
    super(message, cause === undefined ? undefined : { cause });
    this.name = "QueenError";
    this.code = code;
    this.status = status;
    this.retryAfterMs = retryAfterMs;
    this.reason = reason;
  }

  toString() {
    return `${this.code}: ${this.message}`;
  }
}

export class WorkerError extends QueenError {
  /** @param {string} workerCode */
  constructor(workerCode, message = "") {
    if (!workerCode || typeof workerCode !== "string" || typeof message !== "string") {
      throw new TypeError("a WorkerError takes two strings: a code that is not empty, and a message");
    }
    super("worker_error", message, { status: 422 });
    this.name = "WorkerError";
    this.workerCode = workerCode;
  }

  toString() {
    return `${this.workerCode}: ${this.message}`;
  }
}

/** The errors of requests that the broker could not forward, and that have certainly not arrived. */
const notSent = new WeakSet();
const UNSERVED = ["unreachable", "tls", "no_such_route", "overloaded", "ephemeral_unavailable", "auth_unavailable", "token_unavailable"];

export const closed = () => new QueenError("closed", "the client is closed");

/** @param {Outcome} outcome */
export function errorOf(outcome) {
  if (outcome.workerError) return new WorkerError(outcome.workerError.code, outcome.workerError.message ?? "");
  const error = new QueenError(outcome.code ?? "bad_response", outcome.error ?? "", outcome);
  if (outcome.notSent) notSent.add(error);
  return error;
}

/** The error of a response, which may be a proxy's. @param {number} status @param {string} body @param {number} [retryAfterMs] */
export function refusal(status, body, retryAfterMs) {
  const error = `status ${status}: ${body.slice(0, 200)}`;
  try {
    const outcome = JSON.parse(body);
    if (typeof outcome.code === "string") return errorOf({ error, ...outcome, status, retryAfterMs });
  } catch {
    // It is not the broker's JSON.
  }
  return errorOf({ error, status, retryAfterMs });
}

/** Lets all other exceptions pass, such as the reason of an abort. @param {unknown} error */
export function own(error) {
  if (error instanceof QueenError) return error;
  throw error;
}

/** Whether the request had no effect, and another broker may take it. @param {QueenError} error */
export const isUnserved = (error) => notSent.has(error) || UNSERVED.includes(error.code);

/** Whether the broker or the way to it has failed. The request may have had its effect. @param {QueenError} error */
export const isOutage = ({ code, status = 0 }) => status >= 500 || ["unreachable", "connection_lost", "timeout", "token_unavailable"].includes(code);

/** Whether the broker works, and something else has failed it. That might be the client's next broker. @param {QueenError} error */
export const isAboutOwner = ({ code }) => ["ephemeral_forward_failed", "owner_moved", "token_unavailable"].includes(code);

/** Whether a single item may be why a whole batch was refused. @param {QueenError} error */
export const isAboutBody = ({ status = 0 }) => [400, 403, 413].includes(status);

/** The same for durable pushes, some of which may fit into a queue or a quota. @param {QueenError} error */
export const isAboutItem = ({ status = 0 }) => [400, 403, 404, 409, 413, 429].includes(status);
