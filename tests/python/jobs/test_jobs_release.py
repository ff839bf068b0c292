"""A release with `dlq` gives up the message that hangs a worker, and no release claims more than it has done."""

import json
from concurrent.futures import ThreadPoolExecutor

from command import Cli, forward, server
from dashboard import audited
from group_control import MODES, new_queue, of_share
from job_site import names
from kafka_batches import batch
from kafka_node import Node
from kafka_shares import ACCEPT, INVALID_RECORD_STATE, RENEW, ShareGroup
from users import USERS, Operator


@MODES
def test_the_first_unfinished_message_becomes_a_dead_letter_and_the_rest_comes_again(control_site, mode):
    a, b = new_queue(control_site, mode, deliveryLimit=1, deadLetterQueue=False, dlqAfterMaxRetries=False)
    a.push("done", "hangs", "c", "d")
    done, hangs, *_ = a.pop(batch=4)
    a.ack(done)
    released = b.cli.json(*b.command("release", "--dlq", "-y"))
    assert (released["messages"], released["deadLetter"]) == (3, {"partition": "0", "offset": 1})
    [letter] = b.letter_rows()
    assert (letter["data"], letter["consumerGroup"]) == ("hangs", a.group) and "operator" in letter["errorMessage"]
    assert a.is_refused(hangs)
    while a.pending():
        a.ack_all(again := a.await_pop(batch=4))
        assert set(names(again)) <= {"c", "d"}
    assert a.letters() == ["hangs"] and names(a.pop("others")) == ["done"]


@MODES
def test_releases_at_once_at_two_brokers_make_one_dead_letter(control_site, mode):
    for _ in range(8):
        a, b = new_queue(control_site, mode)
        for partition in "xyz":
            a.push(f"{partition}1", f"{partition}2", partition=partition)
        assert len(a.pop(batch=6, partitions=3)) == 6
        [lease] = a.leases()
        with ThreadPoolExecutor() as pool:
            answers = list(pool.map(lambda at, lease=lease: at.release(lease, dlq=True), [a, b] * 3))
        assert [answer["deadLetter"] for answer in answers if answer["deadLetter"]] == [{"partition": "x", "offset": 0}]
        assert sum(answer["messages"] for answer in answers) == 6
        assert (a.letters(), a.leases(), a.pending()) == (["x1"], [], 5)


@MODES
def test_the_partition_can_be_chosen_and_a_lease_that_has_moved_on_stays(control_site, mode):
    a, b = new_queue(control_site, mode)
    a.push("x1", partition="x")
    a.push("y1", "y2", partition="y")
    held = {message["data"]: message for message in a.pop(batch=3, partitions=2)}
    [lease] = b.leases()
    a.ack(held["y1"])
    for choice in {"partition": "y", "firstOffset": 0}, {"partition": "typo"}:
        assert not b.release(lease, dlq=True, **choice)["released"]
    assert b.cli.json(*b.command("release", "--dlq", "--lease", lease["id"], "-p", "y", "-y"))["partitions"] == 2
    assert (a.letters(), names(a.await_pop())) == (["y2"], ["x1"])


def test_a_conflating_group_gives_up_the_message_that_it_got(control_site):
    a, b = new_queue(control_site)
    a.push("old", "older", "newest")
    assert names(a.pop(conflation="true")) == ["newest"]
    b.release(*b.leases(), dlq=True)
    assert (a.letters(), a.pending()) == (["newest"], 0)


@MODES
def test_a_removed_message_is_passed_and_without_any_the_command_fails(control_site, mode):
    a, b = new_queue(control_site, mode)
    a.push("removed", "kept", "last")
    a.pop(batch=3)
    a.remove_below(1)
    assert b.release(*b.leases(), dlq=True)["deadLetter"]["offset"] == 1
    assert names(a.await_pop()) == ["last"]
    a.remove_below(3)
    assert "no dead letter was made" in b.cli.error(*b.command("release", "--dlq", "-y"))
    assert a.letters() == ["kept"]


def test_a_share_members_first_record_becomes_a_dead_letter(control_site):
    group = ShareGroup(control_site.pair[0])
    group.wire.append(batch(b"done", b"hangs", b"next"), topic=group.topic)
    topic, hung = of_share(control_site, group), group.worker()
    hung.take(3)
    assert hung.ack((0, 0, ACCEPT)) == 0
    assert topic.cli.json(*topic.command("release", "--dlq", "-y"))["deadLetter"] == {"partition": "0", "offset": 1}
    assert hung.ack((2, 2, ACCEPT)) == INVALID_RECORD_STATE
    other = group.worker()
    assert other.take(1) == {2: 1} and other.ack((2, 2, ACCEPT)) == 0
    group.wait_for_lag(0)
    assert topic.ok("POST", "dlq/redrive", {"queue": group.topic})["redriven"] == 1
    assert other.take(1) == {3: 1} and other.values[3] == b"hangs"


def test_a_release_by_an_id_from_before_a_renewal_fails(control_site):
    group = ShareGroup(control_site.pair[0]).append(1)
    topic, worker = of_share(control_site, group), group.worker()
    worker.take(1)
    [lease] = topic.leases()
    assert worker.ack((0, 0, RENEW), is_renew=True) == 0
    for flags in (), ("--dlq",):
        assert "renewed" in topic.cli.error(*topic.command("release", "--lease", lease["id"], "-y", *flags))
    assert worker.ack((0, 0, ACCEPT)) == 0 and topic.letters() == []


@MODES
def test_of_several_releases_by_one_id_only_one_says_that_it_has_released(control_site, mode):
    for _ in range(8):
        a, b = new_queue(control_site, mode)
        a.take("job")
        [lease] = a.leases()
        with ThreadPoolExecutor() as pool:
            assert sum(pool.map(lambda at, lease=lease: at.release(lease)["released"], [a, b] * 3)) == 1
    assert "nothing was released" in b.cli.error(*b.command("release", "--lease", lease["id"], "-y"))


def test_the_command_fails_if_a_broker_ignores_the_field(control_site):
    a, _ = new_queue(control_site)
    a.take("job")
    with server(lambda request, body: forward(a.url, request.path, body and b"{}")) as url:
        assert "too old for --dlq" in Cli(url).error(*a.command("release", "--dlq", "-y"))


def test_a_wrong_body_releases_nothing(control_site):
    a, _ = new_queue(control_site)
    a.take("job")
    [lease] = a.leases()
    for body in {"dlq": "yes"}, {"partition": "0"}, {"dlq": True, "firstOffset": -1}:
        answer = a.control(f"leases/{lease['id']}/release", body)
        assert answer.status == 400 and f"`{[*body][-1]}`" in answer.body["error"]
    assert len(a.leases()) == 1


def test_it_needs_the_rights_of_a_seek_and_is_audited(tmp_path):
    with Node(tmp_path, **USERS, QUEEN_KAFKA_SASL="plain") as node:
        operator = Operator(node.url)
        operator.ok("POST", "/api/v1/push", {"items": [{"queue": "q", "payload": 1}]})
        operator.ok("GET", "/api/v1/pop/queue/q?group=g&subscriptionMode=all")
        [lease] = operator.ok("GET", "/api/v1/resources/queues/q/leases")["leases"]
        olga, target = operator.add_user("olga"), f"/api/v1/consumer-groups/g/queues/q/leases/{lease['id']}/release"
        operator.allow("olga", "read", "q")
        assert olga.call("POST", target, {"dlq": True})[0] == 403
        operator.allow("olga", "read", "g", "group")
        assert olga.ok("POST", target, {"dlq": True})["deadLetter"]
        assert audited([node], "lease_release", 200, json.dumps('{"dlq": true}')) == 1
