// Checks of arguments. Each returns the value to use.
import { inspect } from "node:util";

// The broker's limits.
const WAIT_MAX_MS = 300_000;
const BATCH_MAX = 10_000;
// Node fires a longer timer at once.
export const TIMER_MAX_MS = 2 ** 31 - 1;

/** @param {string} name @param {unknown} value */
export function ms(name, value, least = 0, most = WAIT_MAX_MS) {
  if (typeof value === "number" && value >= least && value <= most) return Math.ceil(value);
  throw new RangeError(`\`${name}\` must be a number from ${least} to ${most}, not ${inspect(value)}`);
}

/** @param {number} leaseMs */
export const leaseSeconds = (leaseMs) => Math.ceil(ms("leaseMs", leaseMs, 1000, TIMER_MAX_MS) / 1000);

/** @param {string} name @param {number} value */
export function count(name, value, most = BATCH_MAX) {
  if (Number.isInteger(value) && value >= 1 && value <= most) return value;
  throw new RangeError(`\`${name}\` must be an integer from 1 to ${most}, not ${inspect(value)}`);
}

/** @param {string} name @param {unknown} value */
export function text(name, value) {
  if (value && typeof value === "string") return value;
  throw new TypeError(`\`${name}\` must be a string that is not empty, not ${inspect(value)}`);
}

/** @param {string} name @param {unknown} value */
export const optionalText = (name, value) => (value === undefined ? value : text(name, value));

/** @template T @param {string} name @param {T} value */
export function callable(name, value) {
  if (typeof value === "function") return value;
  throw new TypeError(`\`${name}\` must be a function`);
}

/** @template T @param {string} name @param {Iterable<T>} value */
export function list(name, value) {
  if (typeof value === "object" && value?.[Symbol.iterator]) return [...value];
  throw new TypeError(`\`${name}\` must be an array or another iterable object`);
}

/** @param {import("./api.js").MessageHeaders | undefined} value */
export function headers(value) {
  if (value === undefined) return value;
  // The entries of a Map or of fetch's Headers would be lost.
  if (value && typeof value === "object" && !(Symbol.iterator in value) && Object.values(value).every((it) => typeof it === "string")) return value;
  throw new TypeError("`headers` must be a plain object whose values are strings");
}

/** Without types, a misspelt option would go unnoticed. @template {object} T @param {T} value @param {(keyof T)[]} names */
export function options(value, names) {
  if (!value || typeof value !== "object") throw new TypeError(`the options must be an object, not ${inspect(value)}`);
  for (const name in value) {
    if (!names.includes(name)) throw new TypeError(`there is no option \`${name}\`, only ${names.join(", ")}`);
  }
  if ("signal" in value && value.signal !== undefined && !(value.signal instanceof AbortSignal)) {
    throw new TypeError("`signal` must be an AbortSignal");
  }
  return value;
}
