"""Dead letters are counted and put back by error, on both databases."""

import collections
import contextlib
import hashlib
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from command import Cli
from encrypted_queues import KEY, OLD_KEY
from job_site import GROUP, QUEUE, Jobs, ack_of, names, start

MILLION = 1_000_000


def id_of(error):
    return hashlib.sha256(error.encode()).hexdigest()[:32]


def give_up(jobs, error_of, group=GROUP):
    """Makes dead letters of all that a group has not consumed. `error_of` gets each payload."""
    while messages := jobs.pop(group, batch=1000):
        acks = [ack_of(message, "dlq", error=error_of(message["data"])) for message in messages]
        jobs.ok("POST", "ack/batch", {"consumerGroup": group, "acknowledgments": acks})


def parts(jobs, query=""):
    """The answers of a whole count."""
    route = f"dlq/errors?queue={jobs.queue}{query}"
    answers = [jobs.ok("GET", route)]
    while after := answers[-1]["next"]:
        answers.append(jobs.ok("GET", f"{route}&after={after}"))
    return answers


def counts(jobs, query="", by="error"):
    sums = collections.Counter()
    for part in parts(jobs, query):
        for row in part["errors"]:
            sums[row[by]] += row["count"]
    return dict(sums)


def redrive(jobs, between=lambda: None, **body):
    redriven = 0
    while True:
        answer = jobs.ok("POST", "dlq/redrive", {"queue": jobs.queue} | body)
        redriven, body["after"] = redriven + answer["redriven"], answer["next"]
        assert (answer["remaining"] == 0) == (answer["next"] is None)
        if not answer["next"]:
            return redriven
        between()


def with_copies(site, count, error, offset="n"):
    """A broker with so many letters, which SQL has made. `error` and `offset` are expressions of `n`, from 1 on."""
    jobs = start(site)
    jobs.push("a")
    give_up(jobs, lambda _: "original")
    site.nodes[0].stop()
    new_id = "lpad(n::text, 32, '0')::uuid" if site.database else "CAST(printf('%016d', n) AS BLOB)"
    error = f"convert_to({error}, 'UTF8')" if site.database else error
    site.sql(f"""
        WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {count})
        INSERT INTO @dead_letter (id, partition_id, at_offset, group_name, transaction_id, error, retries, record, failed_us)
        SELECT {new_id}, partition_id, {offset}, group_name, transaction_id, {error}, 0, record, failed_us
        FROM @dead_letter, numbers;
        DELETE FROM @dead_letter WHERE at_offset = 0""")
    site.nodes[0].start()
    return jobs


def test_the_letters_of_one_error_are_counted_and_put_back_in_order(job_store):
    jobs = start(job_store, **{KEY: OLD_KEY})
    assert (counts(jobs), redrive(jobs, error="none")) == ({}, 0)
    jobs.configure(encryptionEnabled=True)
    odd = "'; --\n%<b>"
    errors = {"a": "timeout", "b": "timeout ", "c": odd, "d": None}
    jobs.push("a1", "b1", "a2", "c1")
    jobs.push("d1", partition="1")
    jobs.push("a3", partition="2")
    give_up(jobs, lambda name: errors[name[0]])
    give_up(jobs, lambda _: "elsewhere", "other")
    rest = {"timeout ": 1, odd: 1, "Retries exhausted": 1}
    assert counts(jobs, f"&consumerGroup={GROUP}") == {"timeout": 3} | rest
    assert counts(jobs, f"&partition=0&errorId={id_of('timeout')}") == {"timeout": 2}
    assert parts(jobs)[0]["errors"][0] == {"errorId": id_of("elsewhere"), "error": "elsewhere", "truncated": False, "count": 6}
    assert redrive(jobs, error="timeout", partition="0", consumerGroup=GROUP, groupOnly=True) == 2
    assert (names(jobs.pop(batch=9)), jobs.pop("other")) == (["a1", "a2"], [])
    assert redrive(jobs, errorId=id_of("elsewhere"), toQueue="apart") == 6
    assert [redrive(jobs, error=error) for error in ["", *rest]] == [0, 1, 1, 1]
    assert counts(jobs) == {"timeout": 1}


def test_long_errors_that_begin_alike_stay_apart(job_store):
    long = "repeat('€', 700000)" if job_store.database else "replace(hex(zeroblob(350000)), '0', '€')"
    jobs = with_copies(job_store, 3, f"{long} || (n / 2)", offset="1 + n / 2")
    first, second = (id_of("€" * 700_000 + end) for end in "01")
    assert counts(jobs, by="errorId") == {first: 1, second: 2}
    assert parts(jobs)[0]["errors"][0].items() >= {("error", "€" * 85), ("truncated", True)}
    # Each letter fills a step, and yet the message of both is pushed once.
    assert (redrive(jobs, errorId=second), jobs.pending()) == (2, 1)


def test_a_redrive_ends_although_its_messages_fail_again(job_store):
    jobs = start(job_store)
    jobs.push(*"abcde")

    def fail():
        give_up(jobs, lambda _: "again")

    fail()
    began = parts(jobs)[0]["start"]
    assert redrive(jobs, fail, error="again", limit=2) == 5
    fail()
    assert (redrive(jobs, error="again", after=began), counts(jobs)) == (0, {"again": 5})


def test_redrives_at_once_push_each_message_once(job_store):
    # With three letters for each message, the first step of 500 ends between those of offset 167.
    jobs = with_copies(job_store, 600, "'error ' || ((n + 2) / 3 % 2)", offset="(n + 2) / 3")
    brokers = [jobs, start(job_store) if job_store.database else jobs]
    with ThreadPoolExecutor(4) as pool:
        assert sum(pool.map(lambda at: redrive(at, error="error 1"), brokers * 2)) == 300
    assert (jobs.pending(), counts(jobs)) == (100, {"error 0": 300})


def test_a_frequent_error_stands_out_behind_many_different_ones(job_store):
    jobs = with_copies(job_store, 3000, "CASE WHEN n > 2000 AND n % 10 = 0 THEN '' ELSE 'order ' || n END")
    counted = Cli(jobs.url).json("dlq", "errors", QUEUE)
    assert (counted["counted"], counted["exact"], counted["other"], len(counted["errors"])) == (3000, False, 2801, 100)
    assert counted["errors"][0] == {"errorId": id_of(""), "error": "", "truncated": False, "count": 100}
    assert redrive(jobs, error="order 2999") == 1


def test_a_filter_that_cannot_be_applied_is_refused(broker):
    jobs = Jobs(broker.url)
    for body, cause in [
        ({"error": None}, "`error` must be a string"), ({"errorId": None}, "32 hex digits"), ({"errorId": "ab"}, "32 hex digits"),
        ({"error": "x", "errorId": id_of("x")}, "left out"), ({"error": "x", "ids": []}, "`ids`"), ({"after": "1"}, "`after`"),
        ({"error": "x", "after": "1-2"}, "`after`"), ({"error": "x" * 70_000}, "`errorId`"),
    ]:
        answer = jobs.send("POST", "dlq/redrive", {"queue": QUEUE} | body)
        assert answer.status == 400 and cause in answer.body["error"], answer
    for query in "", "queue=", "queue=q&errorId=x", "queue=q&after=x":
        assert jobs.send("GET", f"dlq/errors?{query}").status == 400
    assert jobs.send("DELETE", "dlq?queue=q&error=x").status == 400


@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.parametrize("count, error_bytes", [(MILLION, 40), (5000, 100_000)], ids=["many", "long"])
def test_counting_takes_little_memory_and_lets_pushes_pass(job_store, count, error_bytes):
    jobs = with_copies(job_store, count, f"CASE WHEN n % 10 = 0 THEN 'timeout' ELSE '{'x' * error_bytes}' || n END")
    status, beside = Path(f"/proc/{job_store.nodes[0].pid}/status"), jobs.of("beside")

    def heap_mib():
        return int(re.search(r"RssAnon:\s+(\d+)", status.read_text())[1]) // 1024

    sizes_mib = [heap_mib()]
    with ThreadPoolExecutor(1) as pool:
        counting = pool.submit(parts, jobs)
        while not counting.done():
            assert beside.push(str(len(sizes_mib))) == ["queued"]
            sizes_mib.append(heap_mib())
            with contextlib.suppress(TimeoutError):
                counting.result(0.02)
    answers = counting.result()
    print(f"{len(answers)} requests beside {len(sizes_mib) - 1} pushes, heap from {sizes_mib[0]} to {max(sizes_mib)} MiB")
    assert max(sizes_mib) - sizes_mib[0] < 64
    assert sum(part["counted"] for part in answers) == count
    assert sum(row["count"] for part in answers for row in part["errors"] if row["error"] == "timeout") == count // 10
    assert redrive(jobs, errorId=id_of("x" * error_bytes + str(count - 1))) == 1
