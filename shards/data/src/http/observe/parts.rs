//! The part of the reports about the spool, timers, locks, encryption, compaction and tiering. `/status` and the live
//! report have the same members for them.

use queen_contracts::{
    observation::StoreFigures,
    spool::SpoolStatus,
    store::{StoreAnswer, StoreAsk},
};
use queen_wire::json::write::member;

use super::{exposition::Page, tier};
use crate::{
    http::{handler::Edge, reply::append_counts},
    shard::{
        key_counters::{KeyOutcome, LockCounts, LockOpKind},
        protocol::payload_of,
    },
};

/// What the reports show.
pub(super) struct PartsReport {
    spool: SpoolStatus,
    store: StoreFigures,
    locks: LockCounts,
    are_keys_enabled: bool,
    may_schedule: bool,
    /// Whether timers that are due are fired, as far as operators decide that.
    is_firing: bool,
}

impl Edge {
    /// The figures of the store role's parts. This takes no credit, and waits for no database.
    pub(crate) async fn store_figures(&self) -> StoreFigures {
        *payload_of!(StoreAnswer::Figures, self.store.ask_for_report(StoreAsk::Figures).await.answer)
    }

    /// The report from the store role's figures, and each shard's counts of locks.
    pub(super) fn parts_report(&self, store: StoreFigures, locks: impl Iterator<Item = LockCounts>) -> PartsReport {
        PartsReport {
            spool: self.node.spool_status(),
            store,
            locks: LockCounts::sum(locks),
            are_keys_enabled: self.grants.are_keys_enabled(),
            may_schedule: self.grants.may_schedule_timers(),
            is_firing: self.grants.do_timers_fire() && !self.grants.is_push_maintenance(),
        }
    }
}

impl PartsReport {
    /// Appends a member for each part.
    pub(super) fn append(&self, body: &mut Vec<u8>) {
        member(body, "spool").object(|body| self.append_spool(body));
        member(body, "timers").object(|body| self.append_timers(body));
        member(body, "locks").object(|body| self.append_locks(body));
        member(body, "encryption").object(|body| self.append_encryption(body));
        member(body, "compaction").object(|body| self.append_compaction(body));
        member(body, "damagedSegments").number(self.store.damaged_segments);
        if let Some(figures) = &self.store.tier {
            member(body, "tier").object(|body| tier::append(figures, body));
        }
    }

    fn append_spool(&self, body: &mut Vec<u8>) {
        let spool = &self.spool;
        member(body, "state").plain(match (spool.is_stalled, spool.is_full) {
            (true, _) => "stalled",
            (false, true) => "full",
            (false, false) => "healthy",
        });
        let counts = [
            ("pendingMessages", spool.pending_messages),
            ("bytes", spool.bytes),
            ("maxBytes", spool.bytes_max),
            ("failedFiles", spool.failed_files),
            ("buffered", spool.buffered_total),
            ("drained", spool.drained_total),
            ("rejectedPushes", spool.rejected_total),
        ];
        append_counts(body, &counts);
    }

    fn append_timers(&self, body: &mut Vec<u8>) {
        let timers = &self.store.timers;
        member(body, "scheduling").boolean(self.may_schedule);
        member(body, "firing").boolean(self.is_firing);
        let counts = [
            ("pending", timers.pending.count),
            ("bytes", timers.pending.bytes),
            ("overdueMs", timers.overdue_us / 1000),
            ("scheduled", timers.scheduled),
            ("cancelled", timers.cancelled),
            ("fired", timers.fired),
            ("duplicates", timers.duplicates),
            ("postponed", timers.postponed),
            ("dead", timers.dead),
        ];
        append_counts(body, &counts);
    }

    fn append_locks(&self, body: &mut Vec<u8>) {
        let applied = |kind| self.locks.ops(kind, KeyOutcome::Applied);
        let rejected = |kind| self.locks.ops(kind, KeyOutcome::Rejected);
        member(body, "enabled").boolean(self.are_keys_enabled);
        let counts = [
            ("acquired", applied(LockOpKind::Acquire)),
            ("refused", rejected(LockOpKind::Acquire)),
            ("renewed", applied(LockOpKind::Renew)),
            ("released", applied(LockOpKind::Release)),
            ("lost", rejected(LockOpKind::Renew) + rejected(LockOpKind::Release)),
            ("lostGuards", self.locks.lost_guards),
        ];
        append_counts(body, &counts);
    }

    fn append_encryption(&self, body: &mut Vec<u8>) {
        let keys = &self.store.encryption;
        member(body, "presentKey").or_null(keys.present, |value, id| value.plain(id.to_string()));
        member(body, "previousKeys").array(&keys.previous, |id, value| value.plain(id.to_string()));
        member(body, "keysInUse").or_null(keys.is_known.then_some(&keys.in_use), |value, in_use| {
            value.array(in_use, |key, value| {
                value.object(|body| {
                    member(body, "id").plain(key.id.to_string());
                    member(body, "queues").number(key.queues);
                    member(body, "written").boolean(key.is_written);
                    member(body, "spooled").boolean(key.is_spooled);
                    member(body, "missing").boolean(key.is_missing);
                });
            });
        });
        member(body, "queuesWithPlaintext").number(keys.queues_with_plaintext);
    }

    fn append_compaction(&self, body: &mut Vec<u8>) {
        let compaction = &self.store.compaction;
        let counts = [
            ("runs", compaction.runs),
            ("removedMessages", compaction.removed_messages),
            ("failingPartitions", compaction.failing_partitions),
        ];
        append_counts(body, &counts);
    }

    pub(super) fn write_families(&self, page: &mut Page) {
        let help = "Commits of pushes, pops, acks, keys and timers. Requests may share one.";
        page.single("queen_store_commits_total", help, self.store.commits);
        let help = "Writes that were retried because another broker had written the same row first.";
        page.single("queen_store_conflicts_total", help, self.store.conflicts);
        let help = "Appends that the database placed after those of other brokers, without a retry.";
        page.single("queen_store_moved_appends_total", help, self.store.moved_appends);
        self.write_spool(page);
        self.write_timers(page);
        self.write_locks(page);
        self.write_encryption(page);
        self.write_compaction(page);
        let help = "Stored segments that readers have found damaged in the last hour.";
        page.single("queen_damaged_segments", help, self.store.damaged_segments);
        if let Some(figures) = &self.store.tier {
            tier::write_families(figures, page);
        }
    }

    fn write_spool(&self, page: &mut Page) {
        let spool = &self.spool;
        page.singles(&[
            (
                "queen_spool_healthy",
                "Whether the spool accepts pushes and its draining is not stalled.",
                spool.is_healthy().into(),
            ),
            (
                "queen_spool_pending_messages",
                "Messages in the spool that wait for the database.",
                spool.pending_messages,
            ),
            ("queen_spool_bytes", "Size of the spool's files, including those that are set aside.", spool.bytes),
            ("queen_spool_limit_bytes", "The size at which the spool refuses pushes.", spool.bytes_max),
            ("queen_spool_failed_files", "Files that the spool has set aside for an operator.", spool.failed_files),
            ("queen_spool_buffered_messages_total", "Messages written to the spool.", spool.buffered_total),
            (
                "queen_spool_drained_messages_total",
                "Messages moved from the spool to the database.",
                spool.drained_total,
            ),
            ("queen_spool_rejected_pushes_total", "Pushes that the spool could not write.", spool.rejected_total),
        ]);
        let name = "queen_spool_set_aside_records_total";
        page.family(name, "counter", "Spooled pushes that were set aside: damaged, or refused by the database.");
        page.sample(name, &[("reason", &"damaged")], spool.damaged_total);
        page.sample(name, &[("reason", &"refused")], spool.refused_total);
    }

    fn write_timers(&self, page: &mut Page) {
        let timers = &self.store.timers;
        page.singles(&[
            ("queen_timers_pending", "Timers that have not fired, over all brokers.", timers.pending.count),
            ("queen_timers_bytes", "Size of the messages of pending timers.", timers.pending.bytes),
            (
                "queen_timers_firing",
                "Whether timers fire: 0 if switched off, or in push maintenance.",
                self.is_firing.into(),
            ),
            ("queen_timers_scheduled_total", "Timers that were scheduled or rescheduled.", timers.scheduled),
            ("queen_timers_cancelled_total", "Timers that were cancelled.", timers.cancelled),
            ("queen_timers_fired_total", "Timers whose message this broker has stored.", timers.fired),
            (
                "queen_timers_duplicates_total",
                "Timers whose message was dropped as a duplicate of its transaction id.",
                timers.duplicates,
            ),
            ("queen_timers_postponed_total", "Attempts to fire that have failed and are retried.", timers.postponed),
            ("queen_timers_dead_total", "Timers that have become dead letters.", timers.dead),
        ]);
        let help = "How long the oldest due timer has been waiting; 0 if none is.";
        page.single("queen_timers_overdue_seconds", help, timers.overdue_us as f64 / 1e6);
    }

    fn write_locks(&self, page: &mut Page) {
        let name = "queen_lock_ops_total";
        page.family(name, "counter", "Operations on locks and semaphores, by operation and result.");
        for (kind, outcome) in LockOpKind::ALL.iter().flat_map(|kind| KeyOutcome::ALL.map(|outcome| (*kind, outcome))) {
            page.sample(name, &[("op", &kind.as_str()), ("result", &outcome.as_str())], self.locks.ops(kind, outcome));
        }
        let help = "Transactions rolled back because their lock was lost.";
        page.single("queen_lock_guards_lost_total", help, self.locks.lost_guards);
        let help = "Whether calls on keys and locks are served.";
        page.single("queen_kv_enabled", help, u8::from(self.are_keys_enabled));
    }

    fn write_encryption(&self, page: &mut Page) {
        let keys = &self.store.encryption;
        let missing = keys.in_use.iter().filter(|key| key.is_missing).count() as u64;
        page.singles(&[
            (
                "queen_encryption_keys_in_use",
                "Keys that the store needs. More than 1 during a rotation.",
                keys.in_use.len() as u64,
            ),
            ("queen_encryption_keys_missing", "Keys that the store needs and this broker lacks.", missing),
            (
                "queen_encryption_plaintext_queues",
                "Queues with encryptionEnabled that may have payloads which are not encrypted.",
                keys.queues_with_plaintext,
            ),
        ]);
    }

    fn write_compaction(&self, page: &mut Page) {
        let compaction = &self.store.compaction;
        let help = "Partitions that this broker has failed to compact.";
        page.single("queen_compaction_failing_partitions", help, compaction.failing_partitions);
        page.singles(&[
            ("queen_compaction_runs_total", "Compactions of a partition.", compaction.runs),
            (
                "queen_compaction_removed_messages_total",
                "Messages that compaction has removed.",
                compaction.removed_messages,
            ),
            ("queen_compaction_read_bytes_total", "Bytes that compaction has read.", compaction.read_bytes),
            ("queen_compaction_written_bytes_total", "Bytes that compaction has written.", compaction.written_bytes),
        ]);
    }
}
