//! Kafka on the embedded store, through a client that shares no code with the broker.
//!
//! A case is a function of the [`Mode`]. The lists below make tests of it: `kafka::shards::NAME` for the listener on the
//! broker's shards, and `kafka::facade::NAME` for `queen-kafka`. A case that is in no list is reported as dead code.

mod batch;
mod client;
mod node;
mod wire;

mod access;
mod groups;
mod http;
mod records;
mod restart;
mod transactions;

use node::Mode;

macro_rules! tests {
    ($mode:ident: $($file:ident :: $case:ident,)*) => {$(
        #[test]
        fn $case() {
            super::$file::$case(super::Mode::$mode);
        }
    )*};
}

macro_rules! cases {
    (both { $($both:tt)* } shards { $($shards:tt)* } child { $($child:tt)* }) => {
        mod shards {
            tests!(Shards: $($both)* $($shards)*);
        }
        mod facade {
            tests!(Facade: $($both)*);
            tests!(Child: $($child)*);
        }
    };
}

cases! {
    both {
        access::a_client_without_a_valid_token_is_refused,
        access::a_token_may_only_do_what_its_role_allows,
        access::tenants_share_no_topics_records_or_offsets,
        groups::a_member_commits_for_its_own_group_and_partition,
        groups::a_second_member_starts_a_generation_and_the_old_one_is_refused,
        http::a_pushed_message_is_fetched_as_a_record,
        http::a_produced_record_is_popped_as_a_message,
        records::a_topic_is_in_the_metadata_from_its_creation_to_its_deletion,
        records::records_return_with_their_keys_values_and_offsets,
        records::offsets_are_listed_by_position_and_by_time,
        records::a_waiting_fetch_is_woken_by_a_produce,
        records::a_batch_with_a_wrong_crc_is_refused_and_not_stored,
        records::a_repeated_batch_is_stored_once_and_a_gap_is_refused,
        restart::acknowledged_records_and_offsets_survive_kill_9,
        restart::the_outcomes_of_transactions_survive_kill_9,
        transactions::only_committed_records_are_read,
        transactions::only_a_commit_moves_the_offset_of_a_group,
        transactions::a_new_epoch_fences_the_old_one_and_aborts_its_transaction,
    }
    // The facade has these in memory only.
    shards {
        records::paused_producers_hold_up_no_other_on_64_shards,
        restart::members_sequences_and_open_transactions_survive_kill_9,
    }
    child {
        restart::the_broker_runs_the_facade_as_its_child_and_replaces_a_killed_one,
    }
}
