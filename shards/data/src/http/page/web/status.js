// What the reader has to know before any figure: whether the figures are current, and what is wrong with the broker.

/** @import { ApiError } from "./api.js" */
/** @import { Live } from "./answers.js" */
/** @import { Feed } from "./feed.js" */

import { byId, element, replaceText } from "./dom.js";
import { HISTORY_MS } from "./feed.js";
import { clock, visible } from "./format.js";

/** @typedef {["bad" | "warning" | "info", string]} Notice */

/** How long the page says that another broker has answered. */
const OTHER_BROKER_MS = 60_000;

/** @param {Feed} feed @param {ApiError | null} failure Why the last poll failed. */
export function showStatus(feed, failure) {
  const [tone, word] = stateOf(feed, failure);
  const isPaused = feed.live !== null && !failure && getSelection()?.isCollapsed === false;
  byId("state").className = tone;
  replaceText(byId("state"), isPaused ? `${word} · selection paused` : word);
  replaceText(byId("server"), feed.live?.serverId ?? "");
  document.title = [tone !== "good" && word, feed.live && visible(feed.live.serverId), "Queen"]
    .filter(Boolean)
    .join(" · ");
  document.body.classList.toggle("stale", failure !== null);
  showNotices(failure ? failureNotices(feed, failure) : brokerNotices(feed));
}

/** Whether only another token helps. @param {ApiError} failure */
export function needsToken({ status, code }) {
  return code !== "" && (status === 401 || status === 403);
}

/** @param {Feed} feed @param {ApiError | null} failure */
function stateOf({ live }, failure) {
  if (failure) return needsToken(failure) ? ["warning", "Token needed"] : ["bad", "No answer"];
  if (live?.health === "healthy") return ["good", "Healthy"];
  return ["warning", live?.health === "stopping" ? "Stopping" : "Degraded"];
}

/** @param {Feed} feed @param {ApiError} failure @returns {Notice[]} */
function failureNotices({ live }, failure) {
  const stale = live ? `The figures are stale: they are from ${clock(live.nowMs)}. ` : "";
  if (needsToken(failure)) return live ? [["warning", stale]] : [];
  const what = failure.code ? "The broker answers with an error" : "The broker does not answer";
  return [["bad", `${what}. ${failure.message}. ${stale}The page keeps trying.`]];
}

/** @param {Feed} feed @returns {Notice[]} */
function brokerNotices({ live, restartedAtMs, other }) {
  if (!live) return [];
  /** @type {Notice[]} */
  const notices = [];
  if (live.database.state === "disconnected") {
    notices.push(["bad", "The database cannot be reached. Durable queues fail, and their figures are stale."]);
  }
  if (live.database.state === "full") {
    notices.push(["bad", "The disk is full, so durable pushes fail. Delete queues, or free space on it."]);
  }
  if (live.health === "stopping") notices.push(["warning", "The broker is stopping."]);
  if (live.maintenance.push) notices.push(["warning", "Push maintenance is on: durable pushes are spooled or refused."]);
  if (live.maintenance.pop) notices.push(["warning", "Pop maintenance is on: durable pops are paused."]);
  notices.push(...partNotices(live));
  const missed = (live.slas ?? []).filter(({ state }) => state === "missed");
  if (missed.length > 0) {
    const who = missed.length === 1 ? `The queue ${visible(missed[0].name)} misses its` : "Several queues miss their";
    notices.push(["bad", `${who} SLA.`]);
  }
  if (restartedAtMs !== null && live.nowMs - restartedAtMs < HISTORY_MS) {
    notices.push(["info", `The broker restarted at ${clock(restartedAtMs)}. Charts and totals begin there.`]);
  }
  if (other && live.nowMs - other.atMs < OTHER_BROKER_MS) {
    const text = `More than one broker has answered here. These figures are from ${live.serverId}.`;
    notices.push(["info", `${text} Open a broker's own address to stay with it.`]);
  }
  if (live.version !== byId("version").textContent) {
    notices.push(["info", `The broker has the version ${live.version} now. Reload to get its page.`]);
  }
  return notices;
}

/** @param {Live} live @returns {Notice[]} */
function partNotices({ spool, timers, locks, encryption, maintenance, tier }) {
  const lostReads = tier ? tier.missingReads + tier.damagedReads : 0;
  const missing = (encryption.keysInUse ?? []).filter((key) => key.missing).map(({ id }) => id);
  /** @type {[boolean, ...Notice][]} */
  const cases = [
    [missing.length > 0, "bad", `This broker lacks the encryption key ${missing.join(", ")}. Queues that need it fail.`],
    [spool.state === "full", "bad", "The spool is full, so pushes that need it fail."],
    [spool.state === "stalled", "bad", "The spool does not drain. The broker's log says why."],
    [lostReads > 0, "bad", "Reads have found objects in the bucket missing or damaged. Run queen tier check --read."],
    [Boolean(tier?.problem), "warning", `Tiering has stopped: ${visible(tier?.problem ?? "")}`],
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
  const wanted = notices.map(([tone, text]) => element("p", `notice ${tone}`, text));
  for (const old of shown) if (!wanted.some((notice) => notice.isEqualNode(old))) old.remove();
  list.append(...wanted.filter((notice) => !shown.some((old) => old.isEqualNode(notice))));
}
