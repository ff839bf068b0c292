// A pricing service: customers ask what an order costs, and wait for the answer.
//
// Start a broker, then run `node examples/pricing.mjs` (Node 18 or newer), or paste this into the console of a browser that
// shows http://localhost:6632. QUEEN_URL is the broker's address if it is another one.

const URL_OF_BROKER = globalThis.process?.env.QUEEN_URL ?? "http://localhost:6632";
const QUEUE = "example-pricing";
const CENTS = { espresso: 280, croissant: 190 };

async function post(route, body, signal) {
  const response = await fetch(`${URL_OF_BROKER}/api/v1/ephemeral/${route}`, {
    method: "POST",
    body: JSON.stringify(body),
    signal,
  });
  if (!response.ok) throw new Error(`${route}: ${response.status} ${await response.text()}`);
  return response.json();
}

// Answers requests until it is aborted. Each exchange sends the last answers and waits for the next requests.
async function serve(signal) {
  const pop = { queue: QUEUE, group: "pricing", wait: true, autoAck: true };
  let pushes = [];
  while (!signal.aborted) {
    const { messages } = await post("exchange", { pushes, pop }, signal);
    pushes = messages.map(({ payload: { item, count }, replyTo }) => {
      const payload = item in CENTS ? { cents: CENTS[item] * count } : { error: `we do not sell ${item}` };
      return { queue: replyTo, messages: [{ payload }] };
    });
  }
}

async function ask(item, count) {
  const { reply } = await post("request", { queue: QUEUE, payload: { item, count }, timeout: 30_000 });
  return reply;
}

const closing = new AbortController();
const service = serve(closing.signal).catch((error) => {
  if (!closing.signal.aborted) throw error;
});
const answers = await Promise.all([ask("espresso", 2), ask("croissant", 3), ask("tea", 1)]);
closing.abort();
await service;

console.log(answers);
const expected = [{ cents: 560 }, { cents: 570 }, { error: "we do not sell tea" }];
if (JSON.stringify(answers) !== JSON.stringify(expected)) throw new Error("these are the wrong answers");
