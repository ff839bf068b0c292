// Numbers, times and names as people read them.

/** @import { ErrorCount, Lease, LiveSla } from "./answers.js" */

export const SLA_TONES = { idle: "faint", kept: "good", unknown: "faint", burning: "warning", missed: "bad" };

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

/** @param {number} seconds */
export function uptime(seconds) {
  return duration(Math.max(seconds, 1) * 1e6);
}

/** @param {number | null} share */
export function load(share) {
  return share === null ? NONE : `${Math.round(share * 100)} %`;
}

/** Rounded down, so that 100 % means all. @param {LiveSla} sla */
export function shareInTime({ last1h: { messages, missed }, overdue }) {
  const all = messages + (overdue ?? 0);
  return all === 0 ? NONE : `${Math.floor(((messages - missed) * 1e6) / all) / 1e4} %`;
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

/** 1 message, 2 messages. @param {number} value @param {string} noun */
export function counted(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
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

/** The address comes first, so that no name can push it out of sight. @param {Lease["holder"]} who */
export function holder(who) {
  if (!who) return "unknown";
  return [who.address, who.user, who.client].filter(Boolean).join(" · ") || `a local ${protocol(who.protocol)} client`;
}

/** @param {Lease} lease */
export function partitions({ partitions, partitionCount }) {
  const rest = partitionCount - partitions.length;
  return partitions.map(({ partition }) => partition).join(", ") + (rest > 0 ? ` and ${count(rest)} more` : "");
}

/** @param {ErrorCount} row */
export function error({ error, truncated }) {
  return truncated ? `${error}…` : error || "no reason given";
}

/** The warning for brokers that gave no report. Empty if there are none. @param {string[]} ids */
export function lacking(ids) {
  return ids.length > 0 ? `This may be incomplete: there is no report from ${ids.join(", ")}.` : "";
}

/** As `visible`, but with its line ends and tabs, such as those of a stack trace. @param {string} text */
export function visibleLines(text) {
  return text.replaceAll("\r\n", "\n").replace(/[^\n\t]+/g, (part) => visible(part));
}

/** A text with escapes for its invisible characters, so that it cannot pass for another. @param {string} text */
export function visible(text) {
  return text.replace(INVISIBLE, (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`);
}
