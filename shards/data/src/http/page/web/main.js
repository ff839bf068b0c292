// The live page. It polls the broker, hands the answers to `feed`, and has `status`, `overview`, `members`, `parts` and
// `slow` show them. They are about the cluster, unless the fragment of the URL names a broker. If it names a queue,
// `queue` takes the place of the overview.

/** @import { Live, Slow } from "./answers.js" */

import { ApiError, BASE, asApiError, get } from "./api.js";
import { byId, inputById, replaceText } from "./dom.js";
import { Feed, brokersOf, isCluster } from "./feed.js";
import { addressIn, brokerIn, linkToQueue } from "./links.js";
import { showMembers } from "./members.js";
import { showOverview } from "./overview.js";
import { pollPermits, showParts } from "./parts.js";
import { Poller } from "./poller.js";
import { showQueue } from "./queue.js";
import { clearSlow, showSlow, showSlowProblem } from "./slow.js";
import { needsToken, showStatus } from "./status.js";
import { askForToken, currentToken, hideTokenForm, watchTokenForm } from "./token.js";

const LIVE_EVERY_MS = 1000;
const SLOW_EVERY_MS = 5000;
const SLOW_ROWS = 50;
const TIMEOUT_MS = 4000;

const poller = new Poller(poll);
const commands = byId("commands").textContent ?? "";

let feed = new Feed(null);

/** On the clock of `performance.now`. */
let slowDueMs = 0;

async function poll() {
  const startedMs = performance.now();
  const polled = feed;
  let failure = await pollLive(polled);
  // A load balancer may have chosen the one member that is down.
  if (failure && !failure.isFinal && polled.live && isCluster(polled.live)) failure = await pollLive(polled);
  if (polled !== feed) return 0;
  if (failure) feed.noteFailure();
  showStatus(feed, failure);
  arrange();
  if (failure && needsToken(failure)) {
    askForToken(failure);
    return null;
  }
  if (!failure) {
    hideTokenForm();
    if (startedMs >= slowDueMs && feed.live && !byId("overview").hidden) {
      await Promise.all([pollSlow(startedMs), pollPermits(feed.live, TIMEOUT_MS)]);
    }
  }
  return Math.max(LIVE_EVERY_MS - (performance.now() - startedMs), LIVE_EVERY_MS / 10);
}

/** Returns why it failed, or null. @param {Feed} feed */
async function pollLive(feed) {
  try {
    /** @type {Live} */
    const live = await get("live", { query: feed.query(), timeoutMs: TIMEOUT_MS, isWanted: feed.isInScope });
    if (!live?.history) throw new ApiError(200, "", "Something else answers at its address");
    if (feed.member !== null && !feed.isInScope(live)) {
      throw new ApiError(200, "", `${live.serverId} runs an older release, and cannot show other brokers`);
    }
    feed.add(live);
    if (live.queues.some(({ tenant }) => tenant)) inputById("open-tenant").hidden = false;
    return null;
  } catch (error) {
    return asApiError(error);
  }
}

/** @param {number} startedMs */
async function pollSlow(startedMs) {
  // Half a poll early, so that jitter does not put it off by a whole one.
  slowDueMs = startedMs + SLOW_EVERY_MS - LIVE_EVERY_MS / 2;
  const query = { ...feed.scope, limit: String(SLOW_ROWS) };
  try {
    /** @type {Slow} */
    const slow = await get("slow", { query, timeoutMs: TIMEOUT_MS, isWanted: feed.isInScope });
    const { live } = feed;
    const isShown = live && brokersOf(live).some(({ serverId }) => serverId === slow.serverId);
    if (isShown && slow.cluster === live.cluster) showSlow(slow);
    else slowDueMs = 0;
  } catch (error) {
    showSlowProblem(asApiError(error).message);
  }
}

/** Shows the overview unless a queue is open, and the first steps while the broker has no queue. */
function arrange() {
  const { live } = feed;
  const showsOverview = live !== null && byId("queue").hidden;
  byId("overview").hidden = !showsOverview;
  if (showsOverview) {
    showOverview(live, feed.points);
    showMembers(live);
    showParts(brokersOf(live));
  }
  const isEmpty = showsOverview && !feed.member && live.queueCount.ephemeral === 0 && !live.queueCount.durable;
  byId("first-steps").classList.toggle("wanted", isEmpty);
}

/** Puts the address at which the page was opened into the commands of the first steps. */
function adaptCommands() {
  const curl = currentToken() ? 'curl -H "Authorization: Bearer $QUEEN_TOKEN" ' : "curl ";
  const base = BASE.replaceAll("'", "%27");
  byId("commands").textContent = commands
    .replaceAll("curl ", () => curl)
    .replace(/'?localhost:6632\/([^\s']+)'?/g, (_, path) => `'${base}${path}'`);
}

function followFragment() {
  const address = addressIn(location.hash);
  const member = address ? null : brokerIn(location.hash);
  // Selected text is not updated, and must not pass for that of the next view.
  getSelection()?.removeAllRanges();
  if (member !== feed.member) {
    feed = new Feed(member);
    slowDueMs = 0;
    clearSlow();
    poller.wake();
  }
  byId("broker").hidden = member === null;
  replaceText(byId("broker-name"), member ?? "");
  showQueue(address);
  arrange();
}

window.addEventListener("hashchange", ({ oldURL }) => {
  followFragment();
  // On the way back, the keyboard continues at the link that led away.
  const back = [...byId("overview").querySelectorAll("a")].find(({ href }) => href === oldURL);
  const view = ["queue", "broker"].find((id) => !byId(id).hidden);
  (view ? byId(`${view}-name`) : back)?.focus();
});

byId("open-queue").hidden = false;
byId("open-queue").addEventListener("submit", (event) => {
  event.preventDefault();
  const name = inputById("open-name").value;
  const tenant = inputById("open-tenant").value || null;
  const listed = feed.live?.queues.find((row) => row.name === name && (tenant === null || row.tenant === tenant));
  const link = linkToQueue(listed ?? { name, tenant, kind: null });
  if (link === location.hash) followFragment();
  else location.hash = link;
});

watchTokenForm(() => {
  adaptCommands();
  followFragment();
  poller.wake();
});
adaptCommands();
followFragment();
poller.wake();
