// What the reader has to know before any figure: whether the figures are current, and what is wrong.

/** @import { ApiError } from "./api.js" */
/** @import { Live, Status } from "./answers.js" */
/** @import { Feed } from "./feed.js" */

import { byId, element, replaceText } from "./dom.js";
import { HISTORY_MS, brokersOf, isCluster } from "./feed.js";
import { clock, visible } from "./format.js";
import { linkToQueue } from "./links.js";

/** @typedef {[tone: "bad" | "warning" | "info", text: string, link?: string]} Notice */

/** How long the page says that another broker has answered. */
const OTHER_BROKER_MS = 60_000;

/** So many queues with the same trouble get a line each. */
const QUEUE_LINES_MAX = 3;

/** @param {Feed} feed @param {ApiError | null} failure Why the last poll failed. */
export function showStatus(feed, failure) {
  const [tone, word] = stateOf(feed, failure);
  const isPaused = feed.live !== null && !failure && getSelection()?.isCollapsed === false;
  byId("state").className = tone;
  replaceText(byId("state"), isPaused ? `${word} · selection paused` : word);
  const subject = feed.live && isCluster(feed.live) ? "Cluster" : (feed.member ?? feed.live?.serverId ?? "");
  replaceText(byId("server"), subject);
  document.title = [tone !== "good" && word, visible(subject), "Queen"].filter(Boolean).join(" · ");
  document.body.classList.toggle("stale", failure !== null);
  showNotices(failure ? failureNotices(feed, failure) : feedNotices(feed));
}

/** Whether only another token helps. @param {ApiError} failure */
export function needsToken({ status, code }) {
  return code !== "" && (status === 401 || status === 403);
}

/** @param {Feed} feed @param {ApiError | null} failure */
function stateOf({ live }, failure) {
  if (failure) return needsToken(failure) ? ["warning", "Token needed"] : ["bad", "No answer"];
  const states = live ? brokersOf(live).map(({ health }) => health) : [];
  const isComplete = !live?.missing?.some(({ reason }) => reason === "noAnswer");
  if (isComplete && states.every((health) => health === "healthy")) return ["good", "Healthy"];
  return ["warning", states.every((health) => health === "stopping") ? "Stopping" : "Degraded"];
}

/** @param {Feed} feed @param {ApiError} failure @returns {Notice[]} */
function failureNotices({ live }, failure) {
  const stale = live ? `The figures are stale: they are from ${clock(live.nowMs)}. ` : "";
  if (needsToken(failure)) return live ? [["warning", stale]] : [];
  const what = failure.code ? "The broker answers with an error" : "The broker does not answer";
  return [["bad", `${what}. ${failure.message}. ${stale}The page keeps trying.`]];
}

/** @param {Feed} feed @returns {Notice[]} */
function feedNotices({ live, member, restartedAtMs, otherAtMs }) {
  if (!live) return [];
  const notices = [...slaNotices(live), ...refusalNotices(live), ...memberNotices(live)];
  if (restartedAtMs !== null && live.nowMs - restartedAtMs < HISTORY_MS && !isCluster(live)) {
    notices.push(["info", `The broker restarted at ${clock(restartedAtMs)}. Charts and totals begin there.`]);
  }
  if (otherAtMs !== null && live.nowMs - otherAtMs < OTHER_BROKER_MS) {
    const ids = brokersOf(live).map(({ serverId }) => serverId);
    notices.push(["info", `The brokers at this address do not report as one cluster. These figures are from ${ids.join(", ")}.`]);
  }
  if (member !== null) return notices;
  if (!live.cluster) {
    notices.push(["warning", `${live.serverId} runs an older release, and shows only its own figures.`]);
  } else if (brokersOf(live).every(({ version }) => version !== byId("version").textContent)) {
    notices.push(["info", `The broker has the version ${live.version} now. Reload to get its page.`]);
  }
  return notices;
}

/** @param {Live} live @returns {Notice[]} */
function slaNotices({ slas }) {
  const missed = (slas ?? []).filter(({ state }) => state === "missed");
  /** @type {Notice[]} */
  const notices = missed.map((row) => ["bad", `The queue ${row.name} misses its SLA.`, linkToQueue(row)]);
  return fewOf(notices, "More queues miss their SLA. The overview lists them.");
}

/** @param {Live} live @returns {Notice[]} */
function refusalNotices({ refusingQueues = [] }) {
  /** @type {Notice[]} */
  const notices = refusingQueues.map((row) => ["bad", `The queue ${row.name} has no room for pushes.`, linkToQueue(row)]);
  return fewOf(notices, "More queues have no room for pushes. queen status lists them.");
}

/** @param {Notice[]} notices @param {string} rest Stands for those that are left out. @returns {Notice[]} */
function fewOf(notices, rest) {
  return notices.length <= QUEUE_LINES_MAX ? notices : [...notices.slice(0, QUEUE_LINES_MAX - 1), ["bad", rest]];
}

/** Who is missing, and one line for each trouble with the brokers that have it. @param {Live} live @returns {Notice[]} */
function memberNotices(live) {
  // The text of the error depends on the broker that was asked, and would flicker.
  /** @type {Notice[]} */
  const notices = (live.missing ?? []).map(({ id, reason }) =>
    reason === "olderRelease"
      ? ["warning", `${id} runs an older release. The figures lack its share.`]
      : ["bad", `${id} does not answer. The figures lack its share.`],
  );
  /** @type {Map<string, {tone: Notice[0], ids: string[]}>} */
  const troubles = new Map();
  for (const broker of brokersOf(live)) {
    for (const [tone, text] of troublesOf(broker)) {
      troubles.set(text, { tone, ids: [...(troubles.get(text)?.ids ?? []), broker.serverId] });
    }
  }
  for (const [text, { tone, ids }] of troubles) notices.push([tone, isCluster(live) ? `${ids.join(", ")}: ${text}` : text]);
  return notices;
}

/** @param {Status} broker @returns {Notice[]} */
function troublesOf({ health, database: { state }, spool, timers, locks, encryption, maintenance, tier }) {
  const direct = tier?.directWrites;
  const lostReads = tier ? tier.missingReads + tier.damagedReads : 0;
  const missing = (encryption.keysInUse ?? []).filter((key) => key.missing).map(({ id }) => id);
  /** @type {[boolean, ...Notice][]} */
  const cases = [
    [state === "disconnected", "bad", "The database cannot be reached. Durable queues fail, and their figures are stale."],
    [state === "full", "bad", "The disk is full, so durable pushes fail. Delete queues, or free space on it."],
    [health === "stopping", "warning", "The broker is stopping."],
    [maintenance.push, "warning", "Push maintenance is on: durable pushes are spooled or refused."],
    [maintenance.pop, "warning", "Pop maintenance is on: durable pops are paused."],
    [missing.length > 0, "bad", `This broker lacks the encryption key ${missing.join(", ")}. Queues that need it fail.`],
    [spool.state === "full", "bad", "The spool is full, so pushes that need it fail."],
    [spool.state === "stalled", "bad", "The spool does not drain. The broker's log says why."],
    [lostReads > 0, "bad", "Reads have found objects in the bucket missing or damaged. Run queen tier check --read."],
    [Boolean(tier?.problem), "warning", `Tiering has stopped: ${visible(tier?.problem ?? "")}`],
    [Boolean(direct?.fallingBack), "warning", `Direct writes fall back to the database: ${direct?.reason}`],
    [spool.failedFiles > 0, "warning", "The spool has set pushes aside. They are not stored until an operator acts."],
    [!timers.firing && !maintenance.push, "warning", "Timers are paused."],
    [!timers.scheduling, "warning", "The scheduling of timers is switched off."],
    [!locks.enabled, "warning", "Keys and locks are switched off."],
  ];
  return cases.filter(([holds]) => holds).map(([, tone, text]) => [tone, text]);
}

/** Leaves alone those that are there already, or a screen reader would repeat them. @param {Notice[]} notices */
function showNotices(notices) {
  const list = byId("notices");
  const shown = [...list.children];
  const wanted = notices.map(([tone, text, href]) =>
    element("p", `notice ${tone}`, href ? Object.assign(element("a", "", text), { href }) : text),
  );
  for (const old of shown) if (!wanted.some((notice) => notice.isEqualNode(old))) old.remove();
  list.append(...wanted.filter((notice) => !shown.some((old) => old.isEqualNode(notice))));
}
