//! Keeps loops over the parts of a request within the [budget](queen_coop). A request may name half a million topics,
//! partitions or groups.

use std::task::{Poll, ready};

use futures_util::{Stream, stream};
use queen_coop as coop;
use queen_runtime as rt;

/// A part that takes a few look-ups costs as much as this many bytes.
const PART_BYTES: usize = 100;

/// What it costs to start a part that asks storage.
const ASKING_UNITS: usize = 4;

/// Spends the budget of one part. In [sliced] work, that may pause.
pub(super) fn count_part() {
    coop::spend_bytes(PART_BYTES);
}

/// Spends the budget of one part, and lets other tasks run if that was the last of it.
pub(super) async fn next_part() {
    count_part();
    rt::yield_if_spent().await;
}

/// Runs synchronous work on this many parts. It has to [count](count_part) them.
pub(super) fn sliced<T>(parts: usize, work: impl FnOnce() -> T + Send) -> impl Future<Output = T> {
    rt::sliced(parts * PART_BYTES / coop::UNIT_BYTES, work)
}

/// Collects parts. Other tasks may run between any two, so the iterator must keep no borrow of what they change.
pub(super) async fn collect<T>(parts: impl Iterator<Item = T>) -> Vec<T> {
    let mut collected = Vec::with_capacity(parts.size_hint().0);
    for part in parts {
        collected.push(part);
        next_part().await;
    }
    collected
}

/// Parts that are served concurrently. None starts while the budget is spent.
pub(super) fn paced<T>(parts: impl IntoIterator<Item = T>) -> impl Stream<Item = T> {
    let mut parts = parts.into_iter();
    stream::poll_fn(move |cx| {
        ready!(rt::poll_budget(cx));
        Poll::Ready(parts.next().inspect(|_| coop::spend(ASKING_UNITS)))
    })
}
