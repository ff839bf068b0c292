"""Priorities, the ranges of the options for jobs, and what `x-queen-ignored` says about options without effect."""

import pytest
from job_site import HOUR_MS, QUEUE, SWITCH, Jobs, ack_of, names, start

BACKOFF = {"backoffMs": 100, "backoffFactor": 3, "backoffMaxMs": 0, "backoffJitterPercent": 100}


def queues(jobs, **priorities):
    """Makes queues of one namespace, each with three messages that are named after it."""
    for queue, priority in priorities.items():
        jobs.of(queue).configure(namespace="work", priority=priority)
        jobs.of(queue).push(*(f"{queue}{number}" for number in range(3)))


def take(jobs, **query):
    return jobs.pop(route="pop", namespace="work", **query)


def drain(jobs, count):
    return "".join(take(jobs, autoAck="true")[0]["data"][0] for _ in range(count))


def test_a_higher_priority_goes_first_and_equal_ones_take_turns(job_store):
    jobs = start(job_store, **SWITCH)
    queues(jobs, a=-1, b=0, c=0, d=5)
    assert drain(jobs, 12) == "dddbcbcbcaaa"


def test_without_the_switch_all_queues_take_turns(job_store):
    jobs = start(job_store)
    queues(jobs, a=-1, b=0, c=5)
    assert drain(jobs, 9) == "abcabcabc"


def test_a_higher_priority_in_between_costs_no_queue_its_turn(job_store):
    jobs, order = start(job_store, **SWITCH), ""
    queues(jobs, a=0, b=0, c=5)
    drain(jobs, 3)
    for number in range(4):
        jobs.of("c").push(f"c-{number}")
        order += drain(jobs, 2)
    assert order == "cacbcacb"


def test_leased_and_delayed_partitions_let_lower_queues_through_and_a_retry_goes_first(job_store):
    jobs = start(job_store, **SWITCH)
    queues(jobs, low=0, high=1)
    [message] = take(jobs)
    assert message["data"] == "high0" and drain(jobs, 1) == "l"
    jobs.ack(message, "failed")
    [message] = take(jobs)
    jobs.ack(message, "failed", retryAfterMs=HOUR_MS)
    assert message["data"] == "high0" and drain(jobs, 1) == "l"


def test_a_higher_priority_that_another_broker_has_stored_goes_first(job_pair):
    one, other = job_pair
    queues(one, low=0, high=1)
    assert drain(other, 4) == "hhhl"
    one.of("high").push("high3")
    assert names(take(other, batch=10, partitions=10)) == ["high3", "low1", "low2"]


def test_new_options_are_shown_once_set_and_survive_a_restart(job_store):
    jobs = start(job_store)

    def shown():
        options = jobs.ok("GET", f"resources/queues/{QUEUE}")["options"]
        return {name: value for name, value in options.items() if name.startswith("backoff")}

    assert jobs.configure().body["options"]["retryDelay"] == 1000 and shown() == {}
    assert jobs.configure(**BACKOFF).ignored == ""
    job_store.nodes[0].kill()
    job_store.nodes[0].start()
    assert shown() == BACKOFF
    jobs.configure(backoffFactor=None, backoffMaxMs=None)
    assert shown() == {"backoffMs": 100, "backoffJitterPercent": 100}
    jobs.ok("POST", "configure", {"queue": QUEUE, "mode": "replace"})
    assert shown() == {}


def test_a_number_out_of_its_range_is_refused_by_name(broker):
    jobs = Jobs(broker.url)
    never = [-1, 2**31, 1.5, "soon", True]
    for name, wrong in ("backoffMs", []), ("backoffMaxMs", []), ("backoffFactor", [0, 101]), ("backoffJitterPercent", [101]):
        for value in never + wrong:
            answer = jobs.send("POST", "configure", {"queue": QUEUE, "options": {name: value}})
            assert answer.status == 400 and name in answer.body["error"], (name, value)
    jobs.push("a")
    [message] = jobs.pop()
    for value in never:
        ack = ack_of(message, "failed", retryAfterMs=value)
        for route, body in ("ack", ack), ("ack/batch", {"acknowledgments": [ack]}), ("transaction", {"operations": [ack | {"type": "ack"}]}):
            answer = jobs.send("POST", route, body)
            assert answer.status == 400 and "retryAfterMs" in answer.body["error"], (route, value)
    jobs.ack(message, "failed", retryAfterMs=2**31 - 1)
    assert jobs.pop() == []


@pytest.mark.parametrize("settings", [{}, SWITCH], ids=["off", "on"])
def test_options_without_effect_are_named_with_what_they_lack(start_node, settings):
    jobs, switch = Jobs(start_node("http", **settings).url), None if settings else "QUEEN_JOB_OPTIONS"
    cases = [
        ({"retryDelay": 1000}, switch),
        ({"maxSize": 5}, switch),
        ({"priority": -1}, switch),
        ({"retryDelay": 0, "maxSize": 0, "priority": None, "ttl": None, "retentionSinkHold": False}, None),
        ({"retryDelay": 5, "backoffMs": 5}, switch or "backoffMs wins"),
        ({"ttl": 3600}, "maxWaitTimeSeconds"),
        ({"retentionSinkHold": True}, "no effect"),
        ({"retentionSinkHoldMaxSeconds": 5}, "no effect"),
        ({"backoffFactor": 3}, "backoffMs"),
        ({"retentionSeconds": 5}, "retentionEnabled"),
        ({"retentionSeconds": 5, "retentionEnabled": True}, None),
        ({"maxWaitTimeSeconds": 5, "kafkaConfigs": {"cleanup.policy": "compact"}}, "cleanup.policy"),
        ({"deadLetterQueue": False}, "dlqAfterMaxRetries"),
        ({"deadLetterQueue": False, "dlqAfterMaxRetries": False}, None),
        ({"encryptionEnabled": True}, "QUEEN_ENCRYPTION_KEY"),
        ({"kafkaPartitioner": "hash", "kafkaPartitions": "ranked"}, "ranked"),
        ({"kafkaPartitioner": "hash", "kafkaPartitions": "numbered"}, None),
        ({"kafkaWidth": 9, "kafkaPartitions": "ranked"}, "ranked"),
    ]
    for number, (options, why) in enumerate(cases):
        ignored = jobs.of(f"q{number}").configure(**options).ignored
        assert (ignored.startswith(f"{next(iter(options))} (") and why in ignored) if why else ignored == "", (options, ignored)
    assert jobs.configure(kafkaWidth=4, kafkaConfigs={"flush.ms": "5", "segment.ms": "5"}).ignored == "flush.ms (it has no effect)"
    assert jobs.configure(kafkaWidth=3).ignored.startswith("kafkaWidth (")


def test_ephemeral_options_that_are_capped_or_replaced_are_named(broker):
    for options, expected in [
        ({"maxLength": 50_000}, "maxLength=50000 (QUEEN_EPHEMERAL_QUEUE_MAX_LENGTH limits it to 10000)"),
        ({"retryLimit": 0}, "retryLimit=0 (it means the default of 5)"),
        ({"windowBuffer": {"ms": 5}}, "windowBuffer (it needs both ms and count)"),
        ({"maxLength": 10_000, "retryLimit": 9, "ttlSeconds": 0, "windowBuffer": {"ms": 5, "count": 2}}, ""),
    ]:
        answer = Jobs(broker.url).send("POST", "ephemeral/configure", {"queue": "capped", "options": options})
        assert (answer.status, answer.body["options"], answer.ignored) == (201, options, expected)


def test_conflation_is_named_in_a_pop_that_cannot_set_it(broker):
    jobs = Jobs(broker.url, "conflated")
    jobs.push("a", "b")

    def ignored(scope, conflation):
        return jobs.send("GET", f"pop/queue/conflated{scope}?consumerGroup=g&conflation={conflation}").ignored

    assert ignored("/partition/0", "true").startswith("conflation=true (")
    assert ignored("", "true") == ignored("/partition/0", "true") == ""
    assert ignored("", "false").startswith("conflation=false (")


def test_retention_ms_is_removed_when_other_options_overrule_it(broker):
    for number, (change, expected) in enumerate([
        ({"mode": "replace"}, None),
        ({"options": {"retentionSeconds": 9}}, None),
        ({"options": {"retentionEnabled": False}}, None),
        ({"mode": "replace", "options": {"kafkaConfigs": {"retention.ms": "1500"}}}, "1500"),
        ({"options": {"kafkaConfigs": {"cleanup.policy": "compact"}}}, "1500"),
        ({"options": {"kafkaConfigs": {"retention.ms": "-1"}}}, "-1"),
    ]):
        jobs = Jobs(broker.url, f"retained{number}")
        jobs.configure(kafkaConfigs={"retention.ms": "1500", "segment.ms": "5"})
        configs = jobs.ok("POST", "configure", {"queue": jobs.queue, **change})["options"]["kafkaConfigs"]
        assert (configs.get("retention.ms"), configs["segment.ms"]) == (expected, "5"), change
