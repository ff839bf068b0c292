// Numbers, times and names as people read them.

/** Stands for a figure that does not exist. */
export const NONE = "–";

const GROUPED = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const CLOCK = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const DAY = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" });

/** Characters that cannot be seen, or that reorder the text around them. */
const INVISIBLE = /[\p{Cc}\p{Cs}\p{Zl}\p{Zp}\p{Bidi_Control}\u200b\u2060\ufeff]/gu;

/** @type {Record<string, string | undefined>} */
const PROTOCOLS = { http: "HTTP", kafka: "Kafka", rembus: "Rembus" };

/**
 * A value in the first unit in which it is not too large.
 * @param {number | null} value
 * @param {[name: string, size: number, below: number][]} units
 */
function inUnits(value, units) {
  if (value === null) return NONE;
  const [name, size] = units.find(([, size, below]) => Math.round(value / size) < below) ?? units[units.length - 1];
  const scaled = value / size;
  return `${scaled < 10 ? Number(scaled.toFixed(1)) : GROUPED.format(scaled)} ${name}`;
}

/** 38 µs, 1.2 ms, 3 min. @param {number | null} us */
export function duration(us) {
  if (us === 0) return "< 1 µs";
  return inUnits(us, [
    ["µs", 1, 1000],
    ["ms", 1e3, 1000],
    ["s", 1e6, 120],
    ["min", 60e6, 120],
    ["h", 3600e6, 48],
    ["d", 86400e6, Infinity],
  ]);
}

/** @param {number | null} ms */
export function age(ms) {
  return ms !== null && ms < 1 ? "< 1 ms" : duration(ms === null ? null : ms * 1000);
}

/** @param {number} bytes */
export function size(bytes) {
  return inUnits(bytes, [
    ["B", 1, 1000],
    ["KiB", 2 ** 10, 1000],
    ["MiB", 2 ** 20, 1000],
    ["GiB", 2 ** 30, 1000],
    ["TiB", 2 ** 40, Infinity],
  ]);
}

/** 12,345. @param {number | null} value */
export function count(value) {
  return value === null ? NONE : GROUPED.format(value);
}

/** 12.3k. @param {number | null} value */
export function compact(value) {
  return value === null ? NONE : COMPACT.format(value).replace("K", "k");
}

/** Exact while it fits into a column. @param {number | null} value */
export function shortCount(value) {
  return value !== null && value >= 10_000_000 ? compact(value) : count(value);
}

/** The reader's local time, with the day unless that is today. @param {number} ms */
export function clock(ms) {
  const day = DAY.format(ms);
  return day === DAY.format(Date.now()) ? CLOCK.format(ms) : `${day}, ${CLOCK.format(ms)}`;
}

/** @param {number} ms */
export function timeOfDay(ms) {
  return CLOCK.format(ms);
}

/** @param {string} word */
export function protocol(word) {
  return PROTOCOLS[word] ?? word;
}

/** @param {string | null} name */
export function group(name) {
  return name === null || name === "__QUEUE_MODE__" ? "(no group)" : name;
}

/** A text with escapes for its invisible characters, so that it cannot pass for another. @param {string} text */
export function visible(text) {
  return text.replace(INVISIBLE, (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`);
}
