//! Checks that both databases do what the log expects: one suite, which runs on each of them.

#[path = "../beside/mod.rs"]
mod beside;
mod cluster;
mod control;
mod homes;
mod locks;
mod mode;
mod plans;
mod rig;
mod rotation;
mod schema;
mod server;
mod snapshot;
mod sqlite_file;
mod suite;
mod tables;
mod transactions;

/// Runs each function of the suite on both databases, and those that store bodies in each [mode](mode::Mode).
macro_rules! on_both {
    (
        with_bodies { $($module:ident::{$($name:ident),+ $(,)?};)+ }
        without_bodies { $($other_module:ident::{$($other:ident),+ $(,)?};)+ }
    ) => {
        on_both!(@ sqlite, on_sqlite_with, On, test, $($($module::$name)+)+ $($($other_module::$other)+)+);
        on_both!(@ sqlite_off, on_sqlite_with, Off, test, $($($module::$name)+)+);
        on_both!(@ sqlite_files, on_sqlite_with, Files, full, $($($module::$name)+)+);
        on_both!(@ sqlite_switched, on_sqlite_with, Switched, full, $($($module::$name)+)+);
        on_both!(@ postgres, on_postgres_with, On, all, $($($module::$name)+)+ $($($other_module::$other)+)+);
        on_both!(@ postgres_off, on_postgres_with, Off, full, $($($module::$name)+)+);
        on_both!(@ postgres_switched, on_postgres_with, Switched, full, $($($module::$name)+)+);
    };
    (@ $group:ident, $run:ident, $mode:ident, $when:ident, $($module:ident::$name:ident)+) => {
        mod $group {
            $(on_both!(@ $when fn $name() {
                crate::rig::Rig::$run(crate::mode::Mode::$mode, |rig| Box::pin(crate::suite::$module::$name(rig)));
            });)+
        }
    };
    (@ test $function:item) => { #[test] $function };
    (@ all $function:item) => { #[test] #[ignore = "needs PostgreSQL: ./test --all"] $function };
    (@ full $function:item) => { #[test] #[ignore = "slow: ./test --full"] $function };
}

#[test]
fn on_sqlite_the_feature_goes_off_and_on_under_load() {
    rig::Rig::on_sqlite(suite::bodies::the_feature_goes_off_and_on_under_load);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn on_postgres_the_feature_goes_off_and_on_under_load() {
    rig::Rig::on_postgres(suite::bodies::the_feature_goes_off_and_on_under_load);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn on_postgres_a_cursor_whose_spans_have_passed_lost_messages_moves_back() {
    rig::Rig::on_postgres(suite::spans::a_cursor_whose_spans_have_passed_lost_messages_moves_back);
}

on_both! {
    with_bodies {
        commit::{
            an_append_at_the_head_is_stored_with_a_timestamp,
            an_append_from_a_stale_head_is_left_out_and_the_others_are_written,
            an_append_to_a_missing_partition_is_left_out,
            a_following_segment_is_written_or_left_out_with_the_one_before_it,
            timestamps_never_fall_below_their_floor,
            a_cursor_is_created_once_and_then_replaced_by_version,
            a_cursor_is_written_only_with_the_append_that_it_needs,
            leases_end_at_the_later_of_floor_and_length,
            failures_written_by_an_older_broker_count_for_the_next_message,
            dead_letters_are_written_only_with_their_cursors,
            an_empty_batch_returns_the_time,
            payloads_come_back_byte_for_byte,
            a_thousand_partitions_in_one_batch,
        };
        bodies::{
            a_load_returns_no_more_rows_than_its_limit,
            a_body_in_many_parts_is_stored_compressed_and_loaded_plain,
            the_body_of_a_skipped_append_never_replaces_the_stored_one,
        };
        bundles::{
            a_bundle_is_written_whole_or_not_at_all,
            versions_of_a_key_rise_also_over_its_deletion,
            a_key_that_is_not_as_expected_stays,
            an_expired_key_does_not_exist_and_is_removed,
            keys_are_listed_in_byte_order_by_page,
            a_receipt_is_accepted_once,
            a_dead_letter_is_removed_once,
        };
        load::{
            segments_start_at_the_offset_and_end_at_the_byte_limit,
            indexes_go_from_the_newest_down_to_the_first_that_is_too_old,
            a_page_of_indexes_is_bounded_in_bytes_but_has_two_rows,
            an_offset_is_found_by_time,
            partitions_and_cursors_come_in_pages,
            queues_are_discovered_by_namespace_and_task,
            a_partition_by_id_comes_with_its_queue_and_groups,
            changes_are_seen_from_the_safe_time_on,
            a_partition_is_found_by_name_only_in_its_queue,
        };
        admin::{
            configuring_creates_a_queue_and_later_changes_only_the_given_options,
            deleting_a_queue_removes_everything_in_it,
            a_wide_queue_takes_no_writes_once_it_is_deleted,
            extending_covers_every_live_lease_of_the_id_and_shortens_none,
            declarations_are_stored_replaced_and_deleted,
            no_rows_remain_of_a_deleted_queue,
        };
        quota::{
            durable_limits_are_replaced_as_a_whole_and_leave_grants_alone,
            what_tenants_use_is_added_up_and_listed_in_pages,
            a_survey_finds_the_backlog_of_every_group,
            a_survey_measures_only_what_is_kept_for_the_tenants_that_are_named,
            a_survey_reads_every_partition_once,
        };
        retain::{
            old_messages_are_hidden_at_once_and_removed_later,
            the_newest_segment_is_emptied_and_still_guards_the_head,
            consumed_messages_are_removed_once_every_group_is_past_them,
            limited_steps_go_on_until_every_partition_is_done,
            large_segments_lose_their_data_at_once_and_eight_mebibytes_at_a_time,
            a_large_queue_is_gone_at_once_and_its_segments_follow_in_steps,
        };
        starts::{
            a_start_moves_forward_only_and_not_beyond_the_end,
            a_segment_that_holds_the_start_stays_until_it_has_aged,
            a_search_by_time_also_gets_the_segment_behind_one_that_is_partly_deleted,
            a_trim_obeys_the_limit_that_is_stored_now,
            trimming_keeps_the_newest_bytes_whatever_else_moves_the_start,
            queues_with_retention_come_in_pages,
        };
        kafka::{
            configuring_a_topic_neither_brings_it_back_nor_changes_its_successor,
            retention_keeps_the_tails_back_to_a_snapshot,
            a_commit_that_changes_nothing_writes_nothing,
            a_group_that_has_moved_to_a_facade_is_not_idle,
        };
        visibility::{
            visibility_and_aborted_ranges_are_stored_only_with_their_segment,
            aborted_ranges_come_in_pages_and_go_below_the_start_and_with_their_queue,
            no_start_passes_an_open_transaction,
            markers_and_aborted_records_count_as_consumed_with_the_last_message,
            messages_are_counted_up_to_the_readable_end,
            a_start_by_time_takes_in_the_transactions_that_were_open_then,
        };
        messages::{
            messages_are_listed_from_the_newest_on,
            only_the_leased_run_is_being_processed,
            a_message_is_found_by_either_of_its_ids,
        };
        read::{
            pending_counts_from_the_slowest_named_group_or_queue_mode,
            depth_counts_for_one_group,
            lags_list_the_most_pending_first,
            changed_partitions_come_in_pages_with_a_safe_time,
            queues_are_listed_newest_first,
            summaries_of_queues_come_in_pages,
        };
        groups::{
            positions_show_every_group_in_every_partition_of_a_page,
            a_seek_moves_cursors_creates_missing_ones_and_ends_leases,
            a_seek_to_a_time_finds_the_first_message_that_is_not_older,
            deleting_a_group_keeps_its_registration_if_asked_to,
            a_change_on_all_queues_goes_through_them_by_name,
            other_brokers_find_changed_groups,
        };
    }
    without_bodies {
        shelves::{
            a_shelf_changes_with_its_cursor_and_is_read_by_time_or_by_offset,
            shelved_messages_are_pending_and_only_due_ones_have_an_age,
            rows_are_pruned_once_their_cursor_has_passed_them_or_has_lost_its_shelf,
            changes_of_spans_are_read_with_the_list_that_they_leave_in_place,
        };
        spans::{
            every_kind_of_commit_writes_spans_with_all_their_dead_letters,
            a_lease_is_found_in_spans_which_lists_omit_if_they_are_large,
            a_seek_and_an_offset_commit_clear_the_spans_even_at_the_same_offset,
            lag_is_what_was_never_delivered_plus_what_is_unfinished,
            removed_messages_are_not_unfinished,
            retention_of_completed_messages_stops_at_the_first_unfinished_one,
            full_cursors_are_counted_in_all_pages_of_a_queue,
            the_status_of_a_message_comes_from_small_and_large_spans,
        };
        timers::{
            a_timer_is_replaced_and_removed_only_at_its_number,
            timers_are_written_with_their_bundle_or_not_at_all,
            no_timer_passes_an_earlier_one_of_its_partition_unless_that_is_postponed,
            due_timers_come_in_order_up_to_a_number_and_a_size,
            due_timers_can_be_read_by_tenant,
            timers_are_listed_in_byte_order_by_page,
            deleting_a_queue_removes_its_timers_in_steps,
        };
        create::{
            existing_rows_stay_unchanged_and_are_returned,
            one_call_creates_all_kinds_and_reports_missing_queues,
            a_group_for_new_messages_starts_now_at_the_latest,
            names_are_never_interpreted,
            tenants_are_isolated,
        };
        control::{
            by_default_everything_is_on_and_nothing_is_granted,
            a_switch_keeps_its_value,
            switches_are_independent,
            grants_are_stored_with_every_field_for_each_tenant,
            a_grant_is_replaced_as_a_whole_and_removed_once,
            a_limit_beyond_the_column_is_stored_as_the_maximum,
            rows_written_by_hand_are_read,
        };
        kafka_members::{
            a_snapshot_stays_until_it_is_replaced_or_removed,
            a_snapshot_ends_when_an_older_broker_writes_or_deletes_its_group,
            groups_with_snapshots_are_listed_for_their_own_broker_or_once_they_are_unattended,
        };
        transactions::{
            a_transactions_row_comes_back_as_it_was_written,
            a_write_needs_the_version_that_it_expects_or_its_own,
            unfinished_transactions_are_counted_and_ids_are_listed_in_pages,
            only_ids_without_an_unfinished_transaction_expire,
            staged_offsets_become_cursors_with_the_commit_and_only_once,
            offsets_are_staged_only_while_their_transaction_is_open,
            the_offset_that_came_last_counts_whichever_is_committed_first,
            deleted_groups_and_queues_take_their_staged_offsets_along,
            transactions_keep_a_group_from_expiring_and_leave_its_members_alone,
        };
        letters::{
            letters_are_listed_from_the_newest_failure_on,
            a_list_of_letters_is_read_in_pages,
            selected_letters_come_in_the_order_of_their_messages,
            the_letters_of_a_message_are_found_by_its_transaction_id,
        };
        traces::{
            traces_are_found_by_message_and_by_name,
            names_of_traces_come_with_counts,
            traces_expire_after_a_week,
        };
    }
}
