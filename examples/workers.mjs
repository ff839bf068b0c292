// Three workers send invoices: what fails is tried again, and what keeps failing becomes a dead letter.
//
// Start a broker, then run `node examples/workers.mjs` (Node 26 or newer), or paste this into the console of a browser that
// shows http://localhost:6632. QUEEN_URL is the broker's address if it is another one.

const URL_OF_BROKER = globalThis.process?.env.QUEEN_URL ?? "http://localhost:6632";
const QUEUE = "example-invoices";
const GROUP = "mailers";
const EXPECTED = { ada: "sent after 1", ben: "sent after 2", eve: "dead letter after 3" };

async function call(method, route, body) {
  const response = await fetch(`${URL_OF_BROKER}/api/v1/${route}`, { method, body: body && JSON.stringify(body) });
  if (!response.ok) throw new Error(`${route}: ${response.status} ${await response.text()}`);
  // A pop that finds nothing is answered without a body.
  return response.status === 204 ? null : response.json();
}

// Stands for a mail server that is busy at first when Ben's mail comes, and that does not know Eve.
function sendMail(customer, attempt) {
  if (customer === "eve") throw new Error("no such address");
  if (customer === "ben" && attempt === 1) throw new Error("busy");
}

// Takes one invoice at a time until each has its outcome.
async function work(name, outcomes) {
  // A new group begins with new messages unless it asks for all.
  const pop = new URLSearchParams({ consumerGroup: GROUP, subscriptionMode: "all", batch: 1, wait: true, timeout: 500 });
  while (Object.keys(outcomes).length < Object.keys(EXPECTED).length) {
    const popped = await call("GET", `pop/queue/${QUEUE}?${pop}`);
    for (const { data, deliveryAttempt, transactionId, partitionId, leaseId } of popped?.messages ?? []) {
      const ack = { transactionId, partitionId, leaseId, consumerGroup: GROUP, status: "completed" };
      try {
        sendMail(data.customer, deliveryAttempt);
      } catch (error) {
        Object.assign(ack, { status: "failed", error: error.message });
        console.log(`${name}: ${data.customer}, attempt ${deliveryAttempt}: ${error.message}`);
      }
      const [result] = await call("POST", "ack", ack);
      if (!result.success) throw new Error(result.error);
      if (ack.status === "completed" || result.dlq) {
        outcomes[data.customer] = `${result.dlq ? "dead letter" : "sent"} after ${deliveryAttempt}`;
        console.log(`${name}: ${data.customer}: ${outcomes[data.customer]}`);
      }
    }
  }
}

await call("POST", "configure", { queue: QUEUE, options: { retryLimit: 2 } });
// Messages of one partition are in strict order. So each customer has one, and nobody waits for Eve.
const items = Object.keys(EXPECTED).map((customer) => ({ queue: QUEUE, partition: customer, payload: { customer } }));
await call("POST", "push", { items });

const outcomes = {};
await Promise.all([1, 2, 3].map((n) => work(`worker ${n}`, outcomes)));
for (const customer in EXPECTED) {
  if (outcomes[customer] !== EXPECTED[customer]) throw new Error(`${customer}: ${outcomes[customer]}`);
}
