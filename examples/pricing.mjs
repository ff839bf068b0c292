// A pricing service: customers ask what an order costs, and wait for the answer.
//
// Start a broker, then run `node examples/pricing.mjs` (Node 26.1 or newer). QUEEN_URL is the broker's address if it is not
// http://localhost:6632. A program of your own installs the client, and imports "queen-client".

import { Client, WorkerError } from "../clients/typescript/src/index.js";

const QUEUE = "example-pricing";
const CENTS = { espresso: 280, croissant: 190 };

function price({ item, count }) {
  if (!(item in CENTS)) throw new WorkerError("not_sold", `we do not sell ${item}`);
  return { cents: CENTS[item] * count };
}

async function ask(item, count) {
  try {
    return await queen.call(QUEUE, { item, count }, { deadlineMs: 30_000 });
  } catch (error) {
    if (!(error instanceof WorkerError)) throw error;
    return { error: error.message };
  }
}

const queen = new Client(process.env.QUEEN_URL ?? "http://localhost:6632");
// Start more of them, and they share the work.
const service = queen.serve(QUEUE, price);
const answers = await Promise.all([ask("espresso", 2), ask("croissant", 3), ask("tea", 1)]);
await queen.close();
await service;

console.log(answers);
const expected = [{ cents: 560 }, { cents: 570 }, { error: "we do not sell tea" }];
if (JSON.stringify(answers) !== JSON.stringify(expected)) throw new Error("these are the wrong answers");
