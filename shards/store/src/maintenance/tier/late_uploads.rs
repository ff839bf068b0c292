//! Deletes the objects that a late request has brought back.
//!
//! An upload may succeed with its second request while the bucket still has the first. That writes the same bytes under the same
//! name, which matters only if the object was deleted in between. So for as long as the first may arrive, the broker that sent
//! it looks for an object without a row, at growing intervals. With a longer delay of deletions there is nothing to do.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use queen_storage::{
    queries::FindObjects,
    tier::{TierConfig, index::Outcome, names::ObjectId},
};

use super::ownership::Claim;
use crate::maintenance::scheduler::Context;

/// S3 refuses a request whose signature is older.
const LATE_MAX: Duration = Duration::from_mins(15);

const FIRST_LOOK_AFTER: Duration = Duration::from_secs(2);

/// If more objects than this are watched, the rest are left to `queen tier check`.
const WATCHED_MAX: usize = 65_536;

/// The most objects that one step looks for.
const LOOKS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct LateUploads {
    /// For each object, when it was uploaded and when to look for it.
    watched: HashMap<ObjectId, (Instant, Instant)>,
}

impl LateUploads {
    pub(super) async fn step(&mut self, cx: &Context, config: &TierConfig, claim: &Claim) -> Outcome<()> {
        let (bucket, now) = (&*config.bucket, cx.now());
        let repeated = bucket.take_repeated_puts();
        if config.delete_after < LATE_MAX {
            let objects = repeated.iter().filter_map(|name| ObjectId::named(name));
            let room = WATCHED_MAX - self.watched.len();
            self.watched.extend(objects.take(room).map(|object| (object, (now, now + FIRST_LOOK_AFTER))));
        }
        let mut due = self.take_due(now);
        if due.is_empty() {
            return Ok(());
        }
        let known = cx.run(FindObjects { objects: due.clone() }).await?;
        due.retain(|object| !known.contains(object));
        let if_there = async |name: String| bucket.get(&name, 0..1).await.is_ok().then_some(name);
        let found = join_all(due.iter().map(ObjectId::to_string).map(if_there)).await;
        let orphans: Vec<_> = found.into_iter().flatten().collect();
        if !orphans.is_empty() {
            claim.confirm(config, cx).await?;
            let _left_to_the_next_look = bucket.delete(orphans).await?;
        }
        Ok(())
    }

    /// The objects to look for now. The next look comes when they are twice as old.
    fn take_due(&mut self, now: Instant) -> Vec<ObjectId> {
        let mut due = Vec::new();
        self.watched.retain(|object, (uploaded_at, look_at)| {
            if now < *look_at || due.len() == LOOKS_MAX {
                return true;
            }
            due.push(*object);
            *look_at = now + (now - *uploaded_at);
            now - *uploaded_at < LATE_MAX
        });
        due
    }
}
