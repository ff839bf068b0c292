// Drives clients/typescript for the conformance suite. ../README.md has the protocol.
import { readFileSync, writeSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { Client, QueenError, WorkerError } from "../../../clients/typescript/src/index.js";
/** @import { Message } from "../../../clients/typescript/src/api.js" */

/** Blocks until the line is written, so that neither a busy handler nor an exit holds it back. @param {object} line */
function emit(line) {
  const bytes = Buffer.from(`${JSON.stringify(line)}\n`);
  for (let written = 0; written < bytes.length; ) written += writeSync(1, bytes, written);
}

const { urls, caFile, tokenFile, headers, stopsAtSignal, ...options } = JSON.parse(process.argv[2]);
const client = new Client(urls, {
  ...options,
  ...(caFile && { tls: { ca: readFileSync(caFile) } }),
  ...(tokenFile && { token: () => readFile(tokenFile, "utf8") }),
  ...(headers && { headers: () => headers }),
  onBrokerChange: (from, to) => emit({ event: "broker", from, to }),
  logger: { warn: (text) => emit({ event: "log", text }), error: (text, cause) => emit({ event: "log", text: `${text}: ${cause}` }) },
});
/** @type {Map<string, Message>} */
const messages = new Map();

/** @param {string} id */
const kept = (id) => /** @type {Message} */ (messages.get(id));

/** @param {any} payload @param {{ signal: AbortSignal }} context @param {Message} [message] */
async function act(payload, context, message) {
  const { sleepMs, blockMs, blockOn, exit, throws, fails, passOn } = payload ?? {};
  let why = "done";
  try {
    if (sleepMs !== undefined) {
      await setTimeout(sleepMs, undefined, { signal: context.signal }).catch((error) => {
        why = context.signal.reason.code === "lease_lost" ? "leaseLost" : "cancelled";
        if (why === "cancelled") throw error;
      });
    }
    if (blockMs) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, blockMs);
    if (blockOn) readFileSync(blockOn);
    if (exit) process.exit(1);
    if (throws) throw new Error(throws);
    if (fails) throw new WorkerError(fails, "as asked");
    if (message && passOn) await client.transaction({ acks: [message], pushes: [{ queue: passOn, payload }] });
    return payload;
  } finally {
    emit({ event: "ended", payload, why });
  }
}

/** @type {Record<string, (members: any) => Promise<unknown>>} */
const OPERATIONS = {
  call: ({ queue, payload, ...more }) => client.call(queue, payload, more),
  serve: ({ queue, ...more }) =>
    client.serve(queue, (payload, call) => {
      emit({ event: "started", payload, headers: call.headers });
      return act(payload, call);
    }, more),
  echo: ({ queue }) => client.serve(queue, (payload) => payload),
  work: ({ queue, ...more }) =>
    client.work(queue, (message, job) => {
      emit({ event: "started", payload: message.payload, headers: message.headers, attempts: message.attempts });
      return act(message.payload, job, message);
    }, more),
  push: ({ queue, payload, ...more }) => client.push(queue, payload, more),
  pushMany: ({ queue, payloads, ...more }) => client.pushMany(queue, payloads, more),
  pop: async ({ queue, ...more }) =>
    (await client.pop(queue, more)).map((message) => {
      messages.set(message.id, message);
      return { ...message, queue: undefined };
    }),
  ack: ({ message }) => client.ack(kept(message)),
  nack: ({ message, ...more }) => client.nack(kept(message), more),
  transaction: ({ acks = [], ...more }) => client.transaction({ acks: acks.map(kept), ...more }),
  configure: ({ queue, options }) => client.configure(queue, options),
  schedule: ({ queue, key, payload, ...more }) => client.schedule(queue, key, payload, more),
  cancel: ({ queue, key }) => client.cancel(queue, key),
  deadLetters: async ({ queue, ...more }) => (await client.deadLetters(queue, more)).map((it) => ({ ...it, group: it.group ?? null })),
  redrive: ({ queue, ...more }) => client.redrive(queue, more),
  request: ({ method, route, body }) => client.request(method, route, body),
  close: () => client.close(),
};

/** @param {string} line */
async function run(line) {
  const { id, op, ...members } = JSON.parse(line);
  const operation = OPERATIONS[op](members);
  try {
    emit({ id, ok: (await operation) ?? null });
  } catch (error) {
    if (error instanceof QueenError) {
      const { code, message, reason } = error;
      emit({ id, error: { code, message, reason, workerCode: error instanceof WorkerError ? error.workerCode : undefined } });
    } else if (error instanceof TypeError || error instanceof RangeError) {
      emit({ id, error: { code: "invalid", message: error.message } });
    } else {
      throw error;
    }
  }
  // Nothing else may keep the process alive then.
  if (stopsAtSignal && (op === "serve" || op === "work")) process.stdin.destroy();
}

if (stopsAtSignal) client.closeOnSignal();
process.stdin.on("end", () => process.exit(0));
createInterface({ input: process.stdin }).on("line", run);
