"""What only clients/typescript has: its installation, its types, its HTTP parser, signals, and when it lets a process exit."""

import json
import os
import re
import shutil
import subprocess

import pytest
from conftest import TIMEOUT_S

from perf.lib.need import target_dir
from perf.lib.place import ROOT

SOURCE = ROOT / "clients/typescript"
README = (SOURCE / "README.md").read_text()
[INSTALLS], [EXAMPLE] = (re.findall(f"```{kind}\n(.*?)```", README, re.DOTALL) for kind in ("sh", "ts"))
GIT_USER = {f"GIT_{role}_{part}": "test@example.com" for role in ("AUTHOR", "COMMITTER") for part in ("NAME", "EMAIL")}

# Each program has these. It has to end by itself, and Node fails one that ends while it still awaits something.
PRELUDE = """
import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
const { Client, QueenError, WorkerError } = await import(`${SOURCE}/index.js`);
const queen = new Client(URL);
const row = async (queue) => (await queen.request("GET", "ephemeral/queues")).queues.find((it) => it.queue === queue);
async function until(probe) { while (!(await probe())) await sleep(10); }
async function mock(onRequest) {
  const server = net.createServer((socket) => socket.unref().on("error", () => {}).on("data", () => onRequest(socket)));
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${server.unref().address().port}`;
}
"""


def run(*command, cwd=None, env=None):
    done = subprocess.run(command, cwd=cwd, env=os.environ | (env or {}), capture_output=True, text=True, timeout=4 * TIMEOUT_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done


@pytest.fixture
def node(broker):
    def run_program(text):
        names = f"const SOURCE = {json.dumps((SOURCE / 'src').as_uri())}, URL = {json.dumps(broker.url)};"
        # Such as Node's warning about too many listeners.
        assert not run("node", "--input-type=module", "-e", names + PRELUDE + text).stderr

    return run_program


def install(directory, way):
    """Runs the README's commands for one way, in a new project beside a clone."""
    shutil.copytree(SOURCE, directory / "queen/clients/typescript")
    (directory / "package.json").write_text('{"type": "module"}')
    path, package, *git = (line for line in INSTALLS.splitlines() if line and not line.startswith("#"))
    commit = "git -C queen init -q; git -C queen add .; git -C queen -c commit.gpgsign=false commit -qm Client"
    commands = {"path": [path], "package": [package, "rm -r queen"], "git": [commit, *git, "rm -rf queen"]}[way]
    run("sh", "-ec", "\n".join(commands), cwd=directory, env=GIT_USER | {"npm_config_offline": "true", "npm_config_audit": "false"})


@pytest.mark.parametrize("way", ["path", "package", "git"])
def test_it_installs_outside_the_checkout_and_runs_the_readmes_example(tmp_path_factory, broker, way):
    project = tmp_path_factory.mktemp("project")
    install(project, way)
    (project / "example.js").write_text(EXAMPLE.replace("http://localhost:6632", broker.url))
    done = run("node", "example.js", cwd=project)
    assert (done.stdout, done.stderr) == ("144\n{ order: 7 } { type: 'paid' }\n", "")


def test_a_strict_program_gets_its_types_without_any_other_package(tmp_path):
    tools, tsc = target_dir() / "tools/node", "node_modules/typescript-7/bin/tsc"
    if not (tools / tsc).exists():
        run("npm", "install", "--prefix", tools := tmp_path / "tools", "typescript-7@npm:typescript@7")
    install(tmp_path, "package")
    (tmp_path / "example.ts").write_text(EXAMPLE + """
        import { WorkerError } from "queen-client";
        const square: number = await queen.call<number>("squares", 12, { signal: AbortSignal.timeout(1) });
        void queen.serve("squares", async (n: number, call) => (call.signal.aborted ? new WorkerError("late") : n * square));
        void queen.work<{ order: number }>("orders", (message) => queen.transaction({ acks: [message] }));
        // @ts-expect-error
        const text: string = await queen.call<number>("squares", 12);
        // @ts-expect-error
        void queen.work<{ order: number }>("orders", (message) => message.payload.other);
    """)
    run(tools / tsc, "--strict", "--noEmit", "--skipDefaultLibCheck", "--module", "nodenext", "example.ts", cwd=tmp_path)


def test_a_process_lives_while_something_is_open_and_ends_without_a_close(node):
    node("""
        const client = new Client([URL, await mock(() => {})]);
        // A refused call opens the connection, so that the next one's deadline need not cover that.
        await assert.rejects(client.call("q".repeat(600), 1), { status: 400 });
        await assert.rejects(client.call("nobody", 1, { deadlineMs: 600 }), { reason: "timeout" });
        assert.deepEqual(await client.pop("empty", { waitMs: 300 }), []);
        await client.push("jobs", 1);

        // The worker is full and its handler holds nothing open, so only `serve` keeps the process alive.
        await client.pushEphemeral("q", 1);
        const stop = new AbortController();
        await client.serve("q", () => sleep(300, 0, { ref: false }).then(() => stop.abort()), { concurrency: 1, signal: stop.signal });

        const began = performance.now();
        process.on("exit", () => assert(performance.now() - began < 5000));
    """)


def test_an_abort_rejects_with_its_reason_and_takes_calls_out_of_their_queue(node):
    node("""
        const stop = new AbortController(), { signal } = stop, reason = new Error("enough");
        const silent = new Client(await mock(() => {})), down = new Client("unix:///nonexistent/queen.sock");
        const kept = queen.call("q", "kept");
        const aborted = Promise.allSettled([
          ...Array.from({ length: 50 }, (_, n) => queen.call("q", n, { signal })),
          queen.pop("jobs", { waitMs: 200_000, signal }),
          silent.request("GET", "/health", undefined, { signal }),
          down.call("q", 1, { signal }),
          ...Array.from({ length: 70 }, () => down.cancel("q", "key", { signal })),
        ]);
        await until(async () => (await row("q"))?.depth === 51);
        stop.abort(reason);
        assert.deepEqual((await aborted).filter((it) => it.reason !== reason), []);
        await until(async () => (await row("q")).depth === 1);
        await assert.rejects(queen.push("never", 1, { signal }), reason);
        await queen.push("later", 1);
        assert.deepEqual(await queen.pop("never"), []);

        const serving = queen.serve("q", (payload) => payload);
        assert.equal(await kept, "kept");
        await Promise.all([queen.close(), serving]);
    """)


def test_a_call_has_a_deadline_by_default_at_which_its_handler_is_aborted(node):
    node("""
        let seen;
        void queen.serve("q", async (_, call) => {
          const leftMs = call.deadlineMs;
          await once(call.signal, "abort");
          seen = [leftMs > 0 && leftMs <= 2000, call.signal.reason.name];
          await sleep(500);
        });
        await assert.rejects(new Client(URL, { timeoutMs: 2000 }).call("q", 1), { code: "no_reply", reason: "timeout" });
        await until(() => seen);
        assert.deepEqual(seen, [true, "TimeoutError"]);
        await queen.close();
    """)


def test_a_close_waits_for_handlers_that_hang_only_until_the_timeout(node):
    node("""
        const client = new Client(URL, { timeoutMs: 2000 }), signals = [];
        const hang = (_, { signal }) => new Promise(() => signals.push(signal));
        await Promise.all([queen.push("jobs", 1), queen.pushEphemeral("q", 1)]);
        const workers = [client.serve("q", hang), client.work("jobs", hang)];
        await until(() => signals.length === 2);
        await Promise.all([client.close(), ...workers]);
        assert.deepEqual(signals.map((signal) => signal.reason.code), ["closed", "closed"]);
    """)


def test_a_silent_broker_is_left_but_a_blocked_event_loop_blames_none(node):
    node("""
        const moves = [], onBrokerChange = (from, to) => moves.push(to);
        const client = new Client([await mock(() => {}), URL], { timeoutMs: 3000, onBrokerChange });
        void queen.serve("q", (payload) => payload);
        assert.equal(await client.call("q", 1), 1);
        await client.request("GET", "/health");
        const health = client.request("GET", "/health");
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1500);
        assert.equal((await health).status, "healthy");
        assert.deepEqual(moves, [URL]);
        await queen.close();
    """)


def test_ephemeral_messages_are_acked_and_wrong_arguments_are_named(node):
    node("""
        await queen.pushEphemeral("q", undefined, { partition: "p&q", headers: { a: "b" } });
        const [first] = await queen.popEphemeral("q", { partition: "p&q" });
        await queen.nack(first);
        const [second] = await queen.popEphemeral("q", { partition: "p&q", waitMs: 5000 });
        assert.deepEqual(second, { id: second.id, queue: "q", partition: "p&q", payload: null, headers: { a: "b" }, attempts: 2 });
        await assert.rejects(queen.ack({ ...second }), /not a copy/);
        await queen.ack(second);

        await assert.rejects(queen.call("q", 1, { deadline: 5 }), /no option `deadline`/);
        await assert.rejects(queen.call("q", 1, { deadlineMs: NaN }), /`deadlineMs` must be/);
        await assert.rejects(queen.call("q", 1n), TypeError);
        await assert.rejects(queen.push("q", 1, { headers: new Map([["a", "b"]]) }), /plain object/);
        await assert.rejects(queen.pushMany("q", "abc"), /`payloads` must be/);
        await assert.rejects(queen.pop("\\ud800"), /surrogate/);
        await assert.rejects(queen.schedule("q", "key", 1, {}), /`delayMs` must be/);
        assert.throws(() => new Client(URL, { token: "a\\r\\nb: c" }), TypeError);
        assert.throws(() => new Client("http://ann:secret@localhost"), (error) => error instanceof TypeError && !/secret/.test(error.stack));
    """)


def test_responses_are_parsed_wherever_a_read_ends_and_malformed_ones_fail(node):
    node(r"""
        const { Parser } = await import(`${SOURCE}/parser.js`);
        const bytes = Buffer.from(
          "HTTP/1.1 100 Continue\r\n\r\n" +
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5;x=y\r\nä\nbc\r\n2\r\nd\n\r\n0\r\nA: b\r\n\r\n" +
            "HTTP/1.1 429 No\r\nRetry-After: 2\r\ncontent-length: 5\r\n\r\n😀\n" +
            "HTTP/1.1 204 None\r\n\r\n" +
            "HTTP/1.0 502 Bad\r\n\r\nto the end",
        );
        for (let size = 1; size <= bytes.length; size++) {
          const seen = [], buffer = Buffer.alloc(size);
          const parser = new Parser((head, body) => seen.push([head.status, head.keepsAlive, head.retryAfterMs, body]));
          let lines = "";
          parser.onLines = (text) => (assert(text.endsWith("\n")), (lines += text));
          for (let at = 0; at < bytes.length; at += size) parser.feed(buffer, bytes.copy(buffer, 0, at));
          parser.end();
          const none = undefined;
          assert.equal(lines, "ä\nbcd\n");
          assert.deepEqual(seen, [[200, true, none, ""], [429, true, 2000, "😀\n"], [204, true, none, ""], [502, false, none, "to the end"]]);
        }
        const ok = "HTTP/1.1 200 OK\r\n";
        for (const text of ["SSH-2.0\r\n\r\n", `${ok}content-length: -1\r\n\r\n`, `${ok}transfer-encoding: chunked\r\n\r\nz\r\n`, ok + "x".repeat(200_000)]) {
          await assert.rejects(new Client(await mock((socket) => socket.write(text))).request("GET", "/health"), { code: "bad_response" });
        }
    """)


def test_fuzzed_responses_give_the_same_result_wherever_reads_end(node):
    node(r"""
        const { Parser } = await import(`${SOURCE}/parser.js`);
        const RESPONSES = [
          "HTTP/1.1 100 Continue\r\n\r\n",
          "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5;x=y\r\nä\nbc\r\n2\r\nd\n\r\n0\r\nA: b\r\n\r\n",
          "HTTP/1.1 200 \r\ncontent-length: 12\r\nx-queen-ignored: a\r\n\r\n{\"open\":0}\n1",
          "HTTP/1.1 429 No\r\nRetry-After: 2\r\nconnection: close\r\ncontent-length: 5\r\n\r\n😀\n",
          "HTTP/1.1 204 None\r\n\r\n",
          "HTTP/1.0 502 Bad\r\n\r\nto the end",
        ];
        const PIECES = ["", "\r\n", "\n", "\r", "0", "f", "-1", "9".repeat(20), ";", " ", "\r\ncontent-length: 3", "\r\ntransfer-encoding: chunked"];
        let state = 1;
        const below = (bound) => (state = (state * 48271) % 2147483647) % bound;
        const pick = (items) => items[below(items.length)];

        function parse(bytes, isStreamed, nextSize) {
          const seen = [], buffer = Buffer.alloc(bytes.length + 8);
          let lines = "";
          const parser = new Parser((head, body) => (seen.push({ head, lines, body }), (lines = "")));
          if (isStreamed) parser.onLines = (text) => (assert(text.endsWith("\n")), (lines += text));
          try {
            // Each read overwrites the last, and leaves other bytes behind its end.
            for (let at = 0, size; at < bytes.length; at += size) parser.feed(buffer.fill("\r\n"), (size = bytes.copy(buffer, 0, at, at + nextSize())));
            parser.end();
          } catch (error) {
            // Any other class is a fault of the parser.
            assert.equal(error.constructor, Error, error.stack);
            return { seen, lines, error: error.message };
          }
          return { seen, lines };
        }

        let failures = 0;
        for (let round = 0; round < 10_000; round++) {
          let bytes = Buffer.from(Array.from({ length: 1 + below(4) }, () => pick(RESPONSES)).join(""));
          for (let edits = below(4); edits > 0; edits--) {
            const at = below(bytes.length + 1);
            bytes = Buffer.concat([bytes.subarray(0, at), Buffer.from(below(3) ? pick(PIECES) : [below(256)]), bytes.subarray(at + below(4))]);
          }
          const whole = parse(bytes, round % 2, () => bytes.length);
          assert.deepEqual(parse(bytes, round % 2, () => 1 + below(16)), whole, `round ${round}: ${JSON.stringify(bytes.toString("latin1"))}`);
          if (whole.error) failures++;
        }
        assert(failures > 1000 && failures < 9000, `${failures} failures`);
    """)
