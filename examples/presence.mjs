// Who is in the room: everybody there says so again and again, and the broker forgets what is older than a second.
//
// Start a broker, then run `node examples/presence.mjs` (Node 26 or newer), or paste this into the console of a browser that
// shows http://localhost:6632. QUEEN_URL is the broker's address if it is another one.

const URL_OF_BROKER = globalThis.process?.env.QUEEN_URL ?? "http://localhost:6632";
const ROOM = "example-room";

async function call(method, route, body) {
  const response = await fetch(`${URL_OF_BROKER}/api/v1/ephemeral/${route}`, { method, body: body && JSON.stringify(body) });
  if (!response.ok) throw new Error(`${route}: ${response.status} ${await response.text()}`);
  return response.json();
}

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

// Says that somebody is there until they leave.
async function stay(person) {
  while (!person.left) {
    await call("POST", "push", { queue: ROOM, partition: person.name, messages: [{ payload: { mood: "fine" } }] });
    await sleep(300);
  }
}

// Looks into the room until exactly these are there. Looking takes no message away.
async function waitFor(...expected) {
  const deadline = Date.now() + 30_000;
  for (;;) {
    const { partitions } = await call("GET", `queues/${ROOM}/depth`);
    const present = partitions.map(({ partition }) => partition).sort().join(", ");
    if (present === expected.join(", ")) return console.log(`present: ${present || "nobody"}`);
    if (Date.now() > deadline) throw new Error(`present: ${present}, expected: ${expected}`);
    await sleep(100);
  }
}

await call("POST", "configure", { queue: ROOM, options: { ttlSeconds: 1 } });
const ada = { name: "ada" };
const ben = { name: "ben" };
const stays = [stay(ada), stay(ben)];
await waitFor("ada", "ben");
ben.left = true;
await waitFor("ada");
ada.left = true;
await waitFor();
await Promise.all(stays);
