// The live page. It polls the broker, hands the answers to `feed`, and has `status`, `overview`, `parts` and `slow` show
// them. If the fragment of the URL names a queue, `queue` takes the place of the overview.

/** @import { Live, Slow } from "./answers.js" */

import { ApiError, BASE, asApiError, get } from "./api.js";
import { byId, inputById } from "./dom.js";
import { Feed } from "./feed.js";
import { showOverview } from "./overview.js";
import { pollPermits, showParts } from "./parts.js";
import { Poller } from "./poller.js";
import { addressIn, linkToQueue, showQueue } from "./queue.js";
import { showSlow, showSlowProblem } from "./slow.js";
import { needsToken, showStatus } from "./status.js";
import { askForToken, currentToken, hideTokenForm, watchTokenForm } from "./token.js";

const LIVE_EVERY_MS = 1000;
const SLOW_EVERY_MS = 5000;
const SLOW_ROWS = 50;
const TIMEOUT_MS = 4000;

const feed = new Feed();
const poller = new Poller(poll);
const commands = byId("commands").textContent ?? "";

/** On the clock of `performance.now`. */
let slowDueMs = 0;

async function poll() {
  const startedMs = performance.now();
  const failure = await pollLive();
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

/** Returns why it failed, or null. */
async function pollLive() {
  try {
    /** @type {Live} */
    const live = await get("live", { query: feed.query(), timeoutMs: TIMEOUT_MS });
    if (!live?.history) throw new ApiError(200, "", "Something else answers at its address");
    feed.add(live);
    if (live.queues.some(({ tenant }) => tenant)) inputById("open-tenant").hidden = false;
    return null;
  } catch (error) {
    feed.noteFailure();
    return asApiError(error);
  }
}

/** @param {number} startedMs */
async function pollSlow(startedMs) {
  // Half a poll early, so that jitter does not put it off by a whole one.
  slowDueMs = startedMs + SLOW_EVERY_MS - LIVE_EVERY_MS / 2;
  try {
    /** @type {Slow} */
    const slow = await get("slow", { query: { limit: String(SLOW_ROWS) }, timeoutMs: TIMEOUT_MS });
    if (slow.serverId === feed.live?.serverId) showSlow(slow);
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
    showParts(live);
  }
  const isEmpty = showsOverview && live.queueCount.ephemeral === 0 && !live.queueCount.durable;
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
  showQueue(addressIn(location.hash));
  arrange();
}

window.addEventListener("hashchange", ({ oldURL }) => {
  followFragment();
  // On the way back, the keyboard continues at the link that led away.
  const back = [...byId("overview").querySelectorAll("a")].find(({ href }) => href === oldURL);
  (byId("queue").hidden ? back : byId("queue-name"))?.focus();
});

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
