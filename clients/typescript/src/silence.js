// Finds a broker that has fallen silent: one that sends nothing while requests wait, and does not answer a ping either.
// Time is counted in ticks of the event loop, so a program that blocks the loop does not blame the broker.
import { setTimeout } from "node:timers/promises";
/** @import { Address } from "./address.js" */
/** @import { Connection } from "./connection.js" */

// The silence after which the broker is pinged, with calls open and with only pops waiting.
export const CALLS_SILENCE_MS = 250;
export const POPS_SILENCE_MS = 1000;
const TICK_MS = 125;
const PING_TICKS = 4;

/** @typedef {(signal: AbortSignal) => Promise<unknown>} Ping */

const tick = () => setTimeout(TICK_MS, undefined, { ref: false });

/** Returns false as soon as nothing waits for the broker. @param {Address} address @param {Set<Connection>} connections @param {Ping} ping */
export async function untilSilent(address, connections, ping) {
  for (let silentMs = 0; ; ) {
    const reads = address.reads;
    await tick();
    let silenceMaxMs = Infinity;
    for (const it of connections) {
      if (it.address === address && it.awaited.length) silenceMaxMs = Math.min(silenceMaxMs, it.silenceMaxMs);
    }
    if (silenceMaxMs === Infinity) return false;
    silentMs = address.reads === reads ? silentMs + TICK_MS : 0;
    if (silentMs >= silenceMaxMs) {
      if (!(await answers(address, ping))) return true;
      silentMs = 0;
    }
  }
}

/** @param {Address} address @param {Ping} ping */
async function answers(address, ping) {
  const reads = address.reads;
  const pinging = new AbortController();
  // Any bytes count as an answer, so its outcome does not matter.
  ping(pinging.signal).catch(() => {});
  for (let ticks = 0; ticks < PING_TICKS && address.reads === reads; ticks++) await tick();
  pinging.abort();
  return address.reads !== reads;
}
