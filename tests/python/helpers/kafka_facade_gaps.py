"""What the facade cannot do, and why: the tests of the listener that fail against it, alone or as a child.

They still run. One that passes fails the run, and so does a name that is no test. A name is MODULE::TEST, where the file
is test_kafka_MODULE.py, and may have the value of one parameter in brackets.
"""

GAPS = {
    "Queen's routes carry messages, so batches and their compression are not kept.": [
        "fetch::test_c4_a_batch_leaves_as_it_came_apart_from_offset_and_leader_epoch",
        "fetch::test_a_fetch_starts_with_the_batch_that_contains_the_offset",
        "retention::test_a_start_inside_a_batch_leaves_the_batch_whole",
        "http::test_a_batch_that_does_not_decode_becomes_one_dead_letter",
    ],
    "Records are pushed and stored as JSON, and limits count that.": [
        "extremes::test_millions_of_headers_are_not_put_into_an_envelope",
        "retention::test_a_partition_keeps_its_newest_bytes",
    ],
    "Queen's fetch returns 8 MiB of a partition at most, so the response in this test is too small to use up the budget.": [
        "fairness::test_partitions_take_turns_in_what_a_client_that_does_not_read_leaves_of_the_budget",
    ],
    "Members and producers' sequences are in memory only.": [
        "groups::test_a_restart_keeps_members",
        "retention::test_a_deletion_holds_for_every_protocol_and_after_a_restart",
    ],
    "Offsets are keys, not cursors, and a queue's own count of pending messages looks at cursors.": [
        "groups::test_empty_partitions_get_no_cursor_and_a_repeated_commit_writes_nothing",
        "extremes::test_offsets_beyond_the_end_leave_nothing_pending_for_http",
    ],
    "A login is checked by listing the queues, which these tokens may not.": [
        "access::test_c35_a_role_may_do_what_metadata_says_and_no_more[none]",
        "access::test_c35_a_role_may_do_what_metadata_says_and_no_more[write-only]",
        "clients::test_c35_a_client_with_a_write_only_token_may_produce",
        "group_access::test_c35_a_role_decides_who_describes_joins_and_deletes_a_group",
    ],
    "No route says what a token may do. The facade learns it from each call.": [
        "access::test_metadata_and_init_producer_id_say_what_a_role_may_do",
        "many_topics::test_only_an_administrator_has_the_cluster_action",
    ],
    "Staged transactions need no feature of the store, so they cannot be off.": [
        "admin::test_transactions_that_are_off_are_refused_for_good",
    ],
    "An open transaction has no offsets in the log yet, so DescribeProducers cannot show it.": [
        "transaction_clients::test_the_tool_shows_an_open_transaction_and_ends_it",
    ],
    "One Metadata request creates 100 topics at most.": [
        "many_topics::test_one_metadata_request_creates_150_topics",
        "many_topics::test_topics_beyond_ten_thousand_have_to_be_sent_again",
    ],
    "The facade has no metrics of its own.": [
        "checks::test_the_time_of_the_checks_is_a_metric",
    ],
}

REASONS = {test: reason for reason, tests in GAPS.items() for test in tests}
