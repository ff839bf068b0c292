//! Events after which partitions of this shard may belong to other nodes.

use std::cell::Cell;

use queen_runtime::Notify;

/// The shard records the events. The task that hands partitions over to other nodes (`peers/handover.rs`) waits for
/// them.
#[derive(Default)]
pub(crate) struct Changes {
    changed: Notify,
    /// For the task that keeps the node in the registry of Kafka's brokers.
    new_members: Notify,
    /// How many events called for a check of all partitions.
    count: Cell<u64>,
    have_members_changed: Cell<bool>,
    were_messages_requeued: Cell<bool>,
}

impl Changes {
    /// The members of the cluster have changed.
    pub(crate) fn members_changed(&self) {
        self.have_members_changed.set(true);
        self.new_members.notify();
        self.check_again();
    }

    /// Waits for that.
    pub(crate) async fn until_members_change(&self) {
        self.new_members.wait().await;
    }

    /// Messages are available again. Their partition may have moved to another node in the meantime.
    pub(crate) fn messages_requeued(&self) {
        self.were_messages_requeued.set(true);
        self.check_again();
    }

    /// Requests a check of all partitions.
    pub(crate) fn check_again(&self) {
        self.count.set(self.count.get() + 1);
        self.changed.notify();
    }

    /// Wakes the task for an event that needs no check of all partitions.
    pub(crate) fn notify(&self) {
        self.changed.notify();
    }

    /// How many events called for a check of all partitions.
    pub(crate) fn count(&self) -> u64 {
        self.count.get()
    }

    /// Whether the members have changed since the last call.
    pub(crate) fn take_members_changed(&self) -> bool {
        self.have_members_changed.take()
    }

    /// Whether messages were requeued since the last call.
    pub(crate) fn take_messages_requeued(&self) -> bool {
        self.were_messages_requeued.take()
    }

    /// Notified of every event.
    pub(crate) fn changed(&self) -> &Notify {
        &self.changed
    }
}
