// The panels of the spool, timers, locks, encryption, compaction and tiering. Each is shown once the broker uses it.

/** @import { Live, Page, Permit, Tier } from "./answers.js" */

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

let permitsRemark = "";

/** @param {Live} live */
export function showParts({ spool, timers, locks, encryption, compaction, tier }) {
  parts.spool.show(spool.buffered + spool.bytes + spool.drained > 0 || spool.state !== "healthy", "of this broker", [
    ["Waiting", format.count(spool.pendingMessages), spool.state === "stalled"],
    ["Size", `${format.size(spool.bytes)} of ${format.size(spool.maxBytes)}`, spool.state === "full"],
    ["Drained", format.count(spool.drained)],
    ["Set aside", format.count(spool.failedFiles), spool.failedFiles > 0],
  ]);
  parts.timers.show(timers.pending + timers.scheduled + timers.fired > 0, timers.firing ? "" : "paused", [
    ["Pending", format.count(timers.pending)],
    ["Overdue", format.age(timers.overdueMs || null), timers.overdueMs >= OVERDUE_MS],
    ["Fired here", format.count(timers.fired)],
    ["Dead letters", format.count(timers.dead), timers.dead > 0],
  ]);
  const inUse = encryption.keysInUse ?? [];
  const isKeyMissing = inUse.some(({ missing }) => missing);
  parts.encryption.show(encryption.presentKey !== null || inUse.length > 0, inUse.map(({ id }) => id).join(", "), [
    ["Present key", encryption.presentKey ?? format.NONE],
    ["Keys in use", format.count(inUse.length), isKeyMissing],
    ["Queues with plaintext", format.count(encryption.queuesWithPlaintext)],
  ]);
  parts.compaction.show(compaction.runs + compaction.failingPartitions > 0, "by this broker", [
    ["Runs", format.count(compaction.runs)],
    ["Messages removed", format.count(compaction.removedMessages)],
    ["Failing partitions", format.count(compaction.failingPartitions), compaction.failingPartitions > 0],
  ]);
  showTier(tier);
  parts.locks.show(locks.acquired + locks.refused + locks.renewed > 0, permitsRemark, [
    ["Acquired", format.count(locks.acquired)],
    ["Refused", format.count(locks.refused)],
    ["Renewed", format.count(locks.renewed)],
    ["Lost", format.count(locks.lost), locks.lost > 0],
    ["Guards lost", format.count(locks.lostGuards)],
  ]);
  byId("parts").hidden = !byId("parts").querySelector("section:not([hidden])");
}

/** @param {Tier | undefined} tier */
function showTier(tier) {
  if (!tier) {
    parts.tier.show(false, "", []);
    return;
  }
  const limit = tier.localBytesMax === null ? "" : ` of ${format.size(tier.localBytesMax)}`;
  const lostReads = tier.missingReads + tier.damagedReads;
  parts.tier.show(true, `${tier.location}, ${tier.phase}`, [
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
    permitsRemark = `counts of this broker, ${truncated ? `the first ${PERMITS_MAX} ` : ""}holders ${whose}`;
  } catch (error) {
    permitsRemark = `stale: ${asApiError(error).message}`;
  }
}
