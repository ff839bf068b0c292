#!/usr/bin/env node
// Request and reply through the Node clients of Queen and NATS. Queen's payload is a JSON string, and that of NATS is bytes.
// Ours is imported from the checkout. NODE_PATH names the folder node_modules that has @nats-io/transport-node.
import { createRequire } from "node:module";
import { performance } from "node:perf_hooks";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../../clients/typescript/src/index.js";

const USAGE = `usage: calls.mjs queen|nats serve|serve-uneven URL
       calls.mjs queen|nats call URL IN_FLIGHT SECONDS PAYLOAD_BYTES`;
const QUEUE = "echo";
const TIMEOUT_MS = 30_000;
// The compiler needs longer than Python's half second to optimize either client.
const WARMUP_S = 2;
// With serve-uneven, each handler sleeps for a random time up to this.
const WORK_MAX_MS = 5;

/** Makes one call with this text, and returns whether the reply is the same. @typedef {(text: string) => Promise<boolean>} Echo */

/** Without `noAsyncTraces`, it would capture a stack for each request. @param {string} url */
function connectToNats(url) {
  // Unlike `import`, this looks in NODE_PATH.
  return createRequire(import.meta.url)("@nats-io/transport-node").connect({ servers: url, noAsyncTraces: true });
}

/** @param {string} peer @param {string} url @param {boolean} isUneven */
async function serve(peer, url, isUneven) {
  const work = () => sleep(Math.random() * WORK_MAX_MS);
  if (peer === "queen") {
    console.log("ready");
    return new Client(url).serve(QUEUE, (payload) => (isUneven ? work().then(() => payload) : payload));
  }
  const connection = await connectToNats(url);
  const respond = (/** @type {unknown} */ _, /** @type {any} */ message) =>
    isUneven ? work().then(() => message.respond(message.data)) : message.respond(message.data);
  // A callback is faster than the iterator.
  connection.subscribe(QUEUE, { queue: "workers", callback: respond });
  await connection.flush();
  console.log("ready");
}

/** Returns the milliseconds that each call took. @param {Echo} echo @param {number} inFlight @param {number} seconds @param {number} payloadBytes */
async function load(echo, inFlight, seconds, payloadBytes) {
  /** @type {number[]} */
  const latencies = [];
  const end = performance.now() + seconds * 1000;
  const repeat = async (/** @type {number} */ number) => {
    for (let began; (began = performance.now()) < end; ) {
      number += inFlight;
      if (!(await echo(String(number).padStart(payloadBytes, "0")))) throw new Error(`call ${number} got another reply`);
      latencies.push(performance.now() - began);
    }
  };
  await Promise.all(Array.from({ length: inFlight }, (_, number) => repeat(number)));
  return latencies;
}

/** @param {Echo} echo @param {number} inFlight @param {number} seconds @param {number} payloadBytes */
async function measure(echo, inFlight, seconds, payloadBytes) {
  await load(echo, inFlight, WARMUP_S, payloadBytes);
  console.log("start");
  const began = performance.now();
  const latencies = await load(echo, inFlight, seconds, payloadBytes);
  const tookS = (performance.now() - began) / 1000;
  const sorted = Float64Array.from(latencies).sort();
  const percentileUs = (/** @type {number} */ percent) => Math.round(sorted[Math.floor((sorted.length * percent) / 100)] * 1e4) / 10;
  console.log(JSON.stringify({ calls: sorted.length, seconds: tookS, p50_us: percentileUs(50), p99_us: percentileUs(99) }));
}

/** @param {string} peer @param {string} url @param {number} inFlight @param {number} seconds @param {number} payloadBytes */
async function call(peer, url, inFlight, seconds, payloadBytes) {
  const client = peer === "queen" ? new Client(url, { timeoutMs: TIMEOUT_MS }) : await connectToNats(url);
  /** @type {Echo} */
  const atQueen = async (text) => (await client.call(QUEUE, text)) === text;
  /** @type {Echo} */
  const atNats = async (text) => {
    const data = Buffer.from(text);
    return data.equals((await client.request(QUEUE, data, { timeout: TIMEOUT_MS })).data);
  };
  await measure(peer === "queen" ? atQueen : atNats, inFlight, seconds, payloadBytes);
  await client.close();
}

const [peer, role, url, ...rest] = process.argv.slice(2);
const numbers = rest.map(Number);
const isKnown = ["queen", "nats"].includes(peer) && url;
if (isKnown && ["serve", "serve-uneven"].includes(role) && !numbers.length) {
  await serve(peer, url, role === "serve-uneven");
} else if (isKnown && role === "call" && numbers.length === 3 && numbers.every((number) => number > 0)) {
  await call(peer, url, numbers[0], numbers[1], numbers[2]);
} else {
  console.error(USAGE);
  process.exitCode = 2;
}
