"""Leases per message outlast a replay of the journal and a backup, and their store feature stays on."""

from backups import backed_up
from job_site import HOUR_MS, Jobs, names
from kafka_node import Node
from storage_site import Store
from store_features import catch_up


def fill(node):
    jobs = Jobs(node.url)
    jobs.configure(leaseMode="message", leaseTime=3600)
    jobs.push("leased", "delayed", "done", "dead", "new")
    return jobs, [jobs.pop()[0] for _ in range(4)]


def settle(jobs, delayed, done, dead):
    jobs.ack(delayed, "failed", retryAfterMs=HOUR_MS)
    jobs.ack(done)
    jobs.ack(dead, "dlq")


def check(node, leased):
    jobs = Jobs(node.url)
    assert jobs.pending() == 3
    assert names(jobs.pop(batch=10)) == ["new"]
    assert names(jobs.ok("GET", "dlq?queue=jobs")["messages"]) == ["dead"]
    jobs.ack(leased)
    assert jobs.pending() == 2


def test_spans_that_only_the_journal_has_are_replayed_and_backed_up(tmp_path, faults):
    embedded = Store(tmp_path / "data", QUEEN_BODY_FILE_BYTES=str(4 << 20))
    try:
        embedded.start(**faults.settings)
        embedded.append(0)
        jobs, (leased, *others) = fill(embedded.node)
        catch_up(embedded.node)
        applied = embedded.query("SELECT last_frame FROM journal")
        with faults.during("wal", "wait"):
            settle(jobs, *others)
            embedded.kill()
        assert embedded.query("SELECT last_frame FROM journal") == applied
        backed_up(tmp_path / "data", tmp_path / "backup")
        embedded.start()
        check(embedded.node, leased)
    finally:
        embedded.kill()
    with Node(tmp_path / "backup") as copy:
        check(copy, leased)


def test_the_feature_cannot_be_turned_off(tmp_path):
    with Node(tmp_path) as node:
        jobs = Jobs(node.url)
        refusal = jobs.send("PUT", "system/features", {"disable": ["shared-leases"]})
        assert 400 <= refusal.status < 500 and "shared-leases" in refusal.body["error"]
        assert not jobs.configure(leaseMode="message").ignored
