// The panels of the spool, timers, locks, encryption, compaction and tiering. Each is shown once a broker uses it.

/** @import { Live, Page, Permit, Status, Tier } from "./answers.js" */

import { asApiError, get } from "./api.js";
import { Figures, addRemark, byId, element, setText } from "./dom.js";
import * as format from "./format.js";
import { Table } from "./table.js";

/** From this delay on, timers that are due are highlighted. */
const OVERDUE_MS = 10_000;

const PERMITS_MAX = 100;

/** A panel with a row of figures. */
class Part {
  #panel;
  #remark;
  #figures;

  /** @param {string} id */
  constructor(id) {
    const list = element("dl", "figures");
    this.#panel = byId(id);
    this.#remark = addRemark(this.#panel);
    this.#figures = new Figures(list);
    this.#panel.append(list);
  }

  /** @param {boolean} isUsed @param {string} remark @param {[label: string, text: string, isWrong?: boolean][]} figures */
  show(isUsed, remark, figures) {
    this.#panel.hidden = !isUsed;
    setText(this.#remark, remark);
    for (const [label, text, isWrong = false] of figures) {
      this.#figures.set(label, text).classList.toggle("warning", isWrong);
    }
  }
}

const parts = {
  spool: new Part("spool"),
  timers: new Part("timers"),
  encryption: new Part("encryption"),
  compaction: new Part("compaction"),
  tier: new Part("tier"),
  direct: new Part("direct"),
  locks: new Part("locks"),
};

/** @type {Table<Permit>} */
const permits = new Table(byId("locks"), {
  key: (row) => [row.name, row.slot],
  foldedRows: 5,
  columns: [
    { title: "Lock", style: "name", text: (row) => row.name, tag: (row) => (row.slot > 0 ? `slot ${row.slot}` : "") },
    { title: "Owner", style: "name", text: (row) => row.owner ?? format.NONE },
    { title: "Held since", style: "date wide", text: (row) => format.clock(Date.parse(row.since)) },
    {
      title: "Expires",
      style: "date",
      text: (row) => (row.expiresAt === null ? "never" : format.clock(Date.parse(row.expiresAt))),
    },
  ],
});

let permitsRemark = "reading the holders";

/**
 * The figures of several brokers as one: numbers are added up, and all else is the first broker's.
 * @template {object} Report
 * @param {Report[]} all
 * @param {(keyof Report)[]} largest Numbers that must not be added, such as those of a shared database.
 * @returns {Report}
 */
function merged(all, largest = []) {
  const entries = Object.entries(all[0]).map(([name, first]) => {
    if (typeof first !== "number") return [name, first];
    const key = /** @type {keyof Report} */ (name);
    const values = all.map((figures) => Number(figures[key] ?? 0));
    return [name, largest.includes(key) ? Math.max(...values) : values.reduce((sum, value) => sum + value)];
  });
  return Object.fromEntries(entries);
}

/** @param {Status[]} brokers */
export function showParts(brokers) {
  const isShared = brokers.some(({ database }) => database.kind === "postgres");
  const whose = brokers.length > 1 ? "all brokers" : "this broker";
  const spool = merged(brokers.map(({ spool }) => spool));
  const states = brokers.map(({ spool }) => spool.state).filter((state) => state !== "healthy");
  parts.spool.show(spool.buffered + spool.bytes + spool.drained + states.length > 0, `of ${whose}`, [
    ["Waiting", format.count(spool.pendingMessages), states.includes("stalled")],
    ["Size", `${format.size(spool.bytes)} of ${format.size(spool.maxBytes)}`, states.includes("full")],
    ["Drained", format.count(spool.drained)],
    ["Set aside", format.count(spool.failedFiles), spool.failedFiles > 0],
  ]);
  const timers = merged(brokers.map(({ timers }) => timers), isShared ? ["overdueMs", "pending"] : ["overdueMs"]);
  parts.timers.show(timers.pending + timers.scheduled + timers.fired > 0, timers.firing ? "" : "paused", [
    ["Pending", format.count(timers.pending)],
    ["Overdue", format.age(timers.overdueMs || null), timers.overdueMs >= OVERDUE_MS],
    ["Fired", format.count(timers.fired)],
    ["Dead letters", format.count(timers.dead), timers.dead > 0],
  ]);
  const compaction = merged(brokers.map(({ compaction }) => compaction));
  parts.compaction.show(compaction.runs + compaction.failingPartitions > 0, `by ${whose}`, [
    ["Runs", format.count(compaction.runs)],
    ["Messages removed", format.count(compaction.removedMessages)],
    ["Failing partitions", format.count(compaction.failingPartitions), compaction.failingPartitions > 0],
  ]);
  const locks = merged(brokers.map(({ locks }) => locks));
  parts.locks.show(locks.acquired + locks.refused + locks.renewed > 0, `counts of ${whose}, ${permitsRemark}`, [
    ["Acquired", format.count(locks.acquired)],
    ["Refused", format.count(locks.refused)],
    ["Renewed", format.count(locks.renewed)],
    ["Lost", format.count(locks.lost), locks.lost > 0],
    ["Guards lost", format.count(locks.lostGuards)],
  ]);
  showEncryption(brokers.map(({ encryption }) => encryption), isShared);
  showTier(brokers.flatMap(({ tier }) => tier ?? []), isShared);
  byId("parts").hidden = !byId("parts").querySelector("section:not([hidden])");
}

/** @param {Status["encryption"][]} all @param {boolean} isShared */
function showEncryption(all, isShared) {
  const present = [...new Set(all.flatMap(({ presentKey }) => presentKey ?? []))];
  const keys = all.flatMap(({ keysInUse }) => keysInUse ?? []);
  const inUse = [...new Set(keys.map(({ id }) => id))];
  parts.encryption.show(present.length + inUse.length > 0, inUse.join(", "), [
    ["Present key", present.join(", ") || format.NONE],
    ["Keys in use", format.count(inUse.length), keys.some(({ missing }) => missing)],
    ["Queues with plaintext", format.count(merged(all, isShared ? ["queuesWithPlaintext"] : []).queuesWithPlaintext)],
  ]);
}

/** @param {Tier[]} all @param {boolean} isShared */
function showTier(all, isShared) {
  const direct = all.flatMap(({ directWrites }) => directWrites ?? []);
  const isFallingBack = direct.some(({ fallingBack }) => fallingBack);
  const { uploads, bytes, fallbacks } = merged([{ uploads: 0, bytes: 0, fallbacks: 0 }, ...direct]);
  parts.direct.show(uploads + fallbacks > 0, isFallingBack ? "falling back to the database" : "", [
    ["Uploads", format.count(uploads)],
    ["Uploaded", format.size(bytes)],
    ["Fallbacks", format.count(fallbacks), isFallingBack],
  ]);
  if (all.length === 0) {
    parts.tier.show(false, "", []);
    return;
  }
  const tier = merged(all, isShared ? ["bytes", "objects", "localBytes", "localBytesMax"] : []);
  const { phase } = all.find(({ phase }) => phase !== "following") ?? tier;
  const limit = tier.localBytesMax === null ? "" : ` of ${format.size(tier.localBytesMax)}`;
  const lostReads = tier.missingReads + tier.damagedReads;
  parts.tier.show(true, `${tier.location}, ${phase}`, [
    ["In the bucket", format.size(tier.bytes)],
    ["Objects", format.count(tier.objects)],
    ["Local", format.size(tier.localBytes) + limit, tier.localBytes > (tier.localBytesMax ?? Infinity)],
    ["Failed reads", format.count(tier.failedReads + lostReads), lostReads > 0],
  ]);
}

/** Reads who holds which lock, if that is shown and can be read. @param {Live} live @param {number} timeoutMs */
export async function pollPermits({ database, locks, queues }, timeoutMs) {
  if (byId("locks").hidden) return;
  if (database.state === "disconnected" || !locks.enabled) {
    permitsRemark = "the holders are stale";
    return;
  }
  try {
    /** @type {Page<Permit>} */
    const { rows, truncated } = await get("locks", { query: { limit: String(PERMITS_MAX) }, timeoutMs });
    permits.show(rows, "No lock is held.");
    const whose = queues.some(({ tenant }) => tenant) ? "of the default tenant" : "of all brokers";
    permitsRemark = `${truncated ? `the first ${PERMITS_MAX} ` : ""}holders ${whose}`;
  } catch (error) {
    permitsRemark = `stale: ${asApiError(error).message}`;
  }
}
