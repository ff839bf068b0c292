"""What the facade cannot do, and why: the tests of the listener that fail against it.

They still run. One that passes, or fails in another way than listed, fails the run. So does a name that is no test.
A name is MODULE::TEST, where the file is test_kafka_MODULE.py, and may have the value of one parameter in brackets.
"""

import re
from typing import NamedTuple


class Failure(NamedTuple):
    """How a test fails."""

    # A part of the statement in the test function.
    statement: str
    # A regular expression for a part of the exception's text.
    message: str
    # The name of the exception's type.
    kind: str = "AssertionError"

    def matches(self, error):
        """`error` is a `pytest.ExceptionInfo`."""
        statement = next((str(frame.statement) for frame in error.traceback if frame.name.startswith("test_")), "")
        is_here = error.typename == self.kind and self.statement in statement
        return is_here and re.search(self.message, str(error.value)) is not None


REFUSED_LOGIN = Failure("node.connect(token(role=", "error_code=58, .*not a bad password")
OTHER_BYTES = r"At index \d+ diff: b"
TOPIC_101_HAS_TO_WAIT = Failure("codes(wire.ask(", "At index 100 diff: 5 != 0")

GAPS = {
    "Queen's routes carry messages, so batches and their compression are not kept.": {
        "fetch::test_c4_a_batch_leaves_as_it_came_apart_from_offset_and_leader_epoch":
            Failure("wire.fetch().records == expected", OTHER_BYTES),
        "fetch::test_a_fetch_starts_with_the_batch_that_contains_the_offset":
            Failure("wire.fetch(2)", r"assert \[b'2', b'3'\] =="),
        "retention::test_a_start_inside_a_batch_leaves_the_batch_whole":
            Failure("== list(range(7))", r"assert \[2, 3, 4, 5, 6\] =="),
        "http::test_a_batch_that_does_not_decode_becomes_one_dead_letter":
            Failure("== unreadable[16:]", OTHER_BYTES),
    },
    "Records are pushed and stored as JSON, and limits count that.": {
        "extremes::test_millions_of_headers_are_not_put_into_an_envelope":
            Failure("wire.append(", "error_code=10,"),
        "retention::test_a_partition_keeps_its_newest_bytes":
            Failure("== [4, 0]", r"assert \[[45], [01]\] =="),
    },
    "Queen's fetch returns 8 MiB of a partition at most, so this test's response is too small to use up the budget.": {
        "fairness::test_partitions_take_turns_in_what_a_client_that_does_not_read_leaves_of_the_budget":
            Failure("consumer.fetch() for", r"At index 0 diff: \{(\('orders', \d\),? ?){3}\} !="),
    },
    "Members are in memory only.": {
        "groups::test_a_restart_keeps_members":
            Failure("ok(group.heartbeat())", r"error_code=25\b"),
    },
    "Offsets are keys, not cursors, and a queue's own count of pending messages looks at cursors.": {
        "groups::test_empty_partitions_get_no_cursor_and_a_repeated_commit_writes_nothing":
            Failure("[row_version] =", "expected 1, got 0", "ValueError"),
        "extremes::test_offsets_beyond_the_end_leave_nothing_pending_for_http":
            Failure('["pending"] == 0', "assert 1 == 0"),
    },
    "A login is checked by listing the queues, which these tokens may not.": {
        "access::test_c35_a_role_may_do_what_metadata_says_and_no_more[none]": REFUSED_LOGIN,
        "access::test_c35_a_role_may_do_what_metadata_says_and_no_more[write-only]": REFUSED_LOGIN,
        "clients::test_c35_a_client_with_a_write_only_token_may_produce":
            Failure(".produce(", "not a bad password.* has the role write-only", "ClientFailed"),
        "group_access::test_c35_a_role_decides_who_describes_joins_and_deletes_a_group": REFUSED_LOGIN,
    },
    "No route says what a token may do. The facade learns it from each call.": {
        "access::test_metadata_and_init_producer_id_say_what_a_role_may_do":
            Failure("authorized_operations == allowed", r"^read-write\n(?s:.*)Extra items in the left set:\s+6\b"),
        "many_topics::test_only_an_administrator_has_the_cluster_action":
            Failure("CLUSTER_ACTION not in", "assert 9 not in"),
    },
    "Staged transactions need no feature of the store, so they cannot be off.": {
        "admin::test_transactions_that_are_off_are_refused_for_good":
            Failure("pytest.raises(KafkaException", "DID NOT RAISE", "Failed"),
    },
    "An open transaction has no offsets in the log yet, so DescribeProducers cannot show it.": {
        "transaction_clients::test_the_tool_shows_an_open_transaction_and_ends_it":
            Failure("[writer] = run_tool(", "expected 1, got 0", "ValueError"),
    },
    "One Metadata request creates 100 topics at most.": {
        "many_topics::test_one_metadata_request_creates_150_topics": TOPIC_101_HAS_TO_WAIT,
        "many_topics::test_topics_beyond_ten_thousand_have_to_be_sent_again": TOPIC_101_HAS_TO_WAIT,
    },
    "The facade has no metrics of its own.": {
        "checks::test_the_time_of_the_checks_is_a_metric":
            Failure("queen_kafka_check_seconds_total", r"assert 0(\.0)? > 0"),
    },
}

# The reason and the failure of each test.
LISTED = {test: (reason, failure) for reason, tests in GAPS.items() for test, failure in tests.items()}


def judge(report, error, reason, failure):
    """Changes the report of a listed test, which has raised `error` or None: only its listed failure is expected."""
    if report.passed:
        report.outcome, report.longrepr = "failed", f"This test passes, but kafka_facade_gaps.py says: {reason}"
    elif report.failed and failure.matches(error):
        report.outcome, report.wasxfail = "skipped", reason
    elif report.failed:
        report.sections.append(("kafka_facade_gaps.py lists another failure", f"{failure}\n{reason}"))
