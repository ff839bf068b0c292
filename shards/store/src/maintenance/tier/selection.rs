//! Chooses the bodies that move next: those that are old enough, or the oldest while the local size is above its limit.

use std::{
    collections::{HashMap, VecDeque},
    fmt::Debug,
};

use queen_storage::{
    queries::{ListBodiesOf, ListInlineBodies, SealHolder, SetInlineTime},
    tier::{
        TierConfig,
        index::{Body, Holder, Key, Local, Outcome, Status},
    },
};

use super::{mover::micros, upload::Uploads};
use crate::maintenance::scheduler::Context;

/// With this many sealed holders, the open one is left to grow. PostgreSQL has only 64.
const SEALED_MAX: usize = 8;

/// The open holder is sealed at this part of the limit, but never for less than [`SEALED_BYTES_MIN`].
const LIMIT_PARTS: u64 = 4;
const SEALED_BYTES_MIN: u64 = 256 << 10;

/// It is also sealed at this part of the age. So it is due when its first body has 1.5 times the age, and at the mover's pace
/// it is empty before that has twice the age.
const AGE_PARTS: i64 = 2;

/// Bodies may wait for this part of the age more, so that they fill objects.
const SLACK_PARTS: i64 = 4;

/// A commit is visible this long after its timestamp, as a rule. What comes later stays in its row.
const SETTLE_US: i64 = 1_000_000;

/// How long a holder that was gone through is left alone, since retention is about to take what is left in it.
const REVISIT_US: i64 = 5_000_000;

/// An object has at most this many bodies, so that they can be listed at once.
const OBJECT_BODIES_MAX: usize = 16_384;

/// What the mover remembers between two objects. It may be forgotten at any time.
#[derive(Debug, Default)]
pub(super) struct Selection {
    /// The bodies of each further object, and what is noted after the last of them.
    packs: VecDeque<Vec<Body>>,
    inline_us: Option<i64>,
    /// The holder whose last page they are.
    ended: Option<i64>,
    walks: HashMap<i64, Walk>,
    sealed_us: i64,
    /// The open holder, and the oldest timestamp that was seen in it. Each look tells that of any one body.
    open: Option<(i64, i64)>,
}

/// How far a holder is done.
#[derive(Clone, Copy, Debug, Default)]
struct Walk {
    after: Option<Key>,
    /// The newest timestamp in the page behind that.
    newest_us: i64,
    not_before_us: i64,
}

/// What is to be done.
pub(super) enum Due {
    /// Nothing, at least until the uploads have ended.
    Nothing,
    /// Nothing was found, but there is more to look at.
    Look,
    /// These bodies make an object. They are of one queue, in the order of partition and offset.
    Pack(Vec<Body>),
}

impl Selection {
    /// The next bodies. The caller must drop the selection unless they have moved, or are among the `uploads`.
    pub(super) async fn next(
        &mut self,
        cx: &Context,
        config: &TierConfig,
        status: &Status,
        local: &Local,
        uploads: &Uploads,
    ) -> Outcome<Due> {
        let is_over = config.local_bytes_max.is_some_and(|max| local.bytes.saturating_sub(uploads.bytes()) > max);
        let after_us = micros(config.after);
        let old_us = status.now_us.saturating_sub(after_us);
        self.seal_if_due(cx, config, status, local).await?;
        if let Some(pack) = self.packs.pop_front() {
            return Ok(Due::Pack(pack));
        }
        if let Some(walk) = self.ended.take().and_then(|number| self.walks.get_mut(&number)) {
            walk.not_before_us = status.now_us + REVISIT_US;
        }
        if self.inline_us.is_some() && !uploads.is_empty() {
            return Ok(Due::Nothing);
        }
        if let Some(inline_us) = self.inline_us.take() {
            return Ok(cx.run(SetInlineTime { inline_us }).await.map(|()| Due::Look)?);
        }
        self.walks.retain(|number, _| local.sealed.iter().any(|holder| holder.number == *number));
        let due_us = if is_over { i64::MAX } else { old_us };
        let holder = self.oldest_holder(local, status.now_us, due_us);
        if is_over && local.counts_inline {
            let until_us = holder.map_or(i64::MAX, |holder| holder.stamp_us).min(status.now_us - SETTLE_US);
            let bytes_min = config.local_bytes_max.unwrap_or_default() / (2 * LIMIT_PARTS);
            if self.take_inline(cx, config, status, until_us, bytes_min.min(config.object_bytes())).await? {
                return Ok(Due::Look);
            }
        }
        if let Some(holder) = holder {
            // A second walk would find the bodies that are on their way.
            if !uploads.is_empty() && self.walks.get(&holder.number).is_some_and(|walk| walk.not_before_us > 0) {
                return Ok(Due::Nothing);
            }
            return self.take_page(cx, config, holder, due_us).await.map(|()| Due::Look);
        }
        let is_late = status.next_inline_us.is_some_and(|us| us <= old_us.saturating_sub(after_us / SLACK_PARTS));
        Ok(if is_late && self.take_inline(cx, config, status, old_us, 0).await? { Due::Look } else { Due::Nothing })
    }

    /// Keeps the end of a pack for the next object, if the pack has more than this. One body always stays.
    pub(super) fn cut(&mut self, pack: &mut Vec<Body>, bytes_max: u64) {
        let mut bytes = 0;
        let is_beyond = |body: &Body| {
            bytes += body.bytes;
            bytes > bytes_max
        };
        if let Some(end) = pack.iter().position(is_beyond).map(|end| end.max(1)).filter(|end| *end < pack.len()) {
            self.packs.push_front(pack.split_off(end));
        }
    }

    async fn seal_if_due(&mut self, cx: &Context, config: &TierConfig, status: &Status, local: &Local) -> Outcome<()> {
        let Some(open) = local.open.filter(|_| local.sealed.len() < SEALED_MAX) else { return Ok(()) };
        let (after_us, now_us) = (micros(config.after), status.now_us);
        let seen = self.open.filter(|(number, _)| *number == open.number);
        let oldest_us = seen.map_or(open.stamp_us, |(_, stamp_us)| stamp_us.min(open.stamp_us));
        self.open = Some((open.number, oldest_us));
        // Compaction writes old bodies again, so a young holder may look old.
        let is_old = now_us - oldest_us >= after_us / AGE_PARTS && now_us - self.sealed_us >= after_us / SLACK_PARTS;
        if is_old || config.local_bytes_max.is_some_and(|max| open.bytes >= (max / LIMIT_PARTS).max(SEALED_BYTES_MIN)) {
            (self.sealed_us, self.open) = (now_us, None);
            cx.run(SealHolder { holder: open.number }).await?;
        }
        Ok(())
    }

    /// The holder to go on with: one that is begun, or else the oldest.
    fn oldest_holder(&self, local: &Local, now_us: i64, due_us: i64) -> Option<Holder> {
        let walk = |holder: &Holder| self.walks.get(&holder.number).copied().unwrap_or_default();
        let is_due = |holder: &Holder| {
            walk(holder).not_before_us <= now_us && holder.stamp_us.max(walk(holder).newest_us) <= due_us
        };
        local.sealed.iter().copied().filter(is_due).min_by_key(|holder| (walk(holder).after.is_none(), holder.stamp_us))
    }

    /// Takes the next page of a holder, unless some of it is too young.
    async fn take_page(&mut self, cx: &Context, config: &TierConfig, holder: Holder, due_us: i64) -> Outcome<()> {
        let walk = self.walks.entry(holder.number).or_default();
        let page = cx.run(ListBodiesOf { holder: holder.number, after: walk.after }).await?;
        walk.newest_us = page.bodies.iter().map(|body| body.stamp_us).max().unwrap_or_default();
        if walk.newest_us <= due_us {
            (walk.after, walk.not_before_us) = (page.next, 0);
            self.ended = page.next.is_none().then_some(holder.number);
            self.packs = packs(page.bodies, config.object_bytes());
        }
        Ok(())
    }

    /// Takes the next page of bodies in rows, if it is full or has `bytes_min`.
    async fn take_inline(
        &mut self,
        cx: &Context,
        config: &TierConfig,
        status: &Status,
        until_us: i64,
        bytes_min: u64,
    ) -> Outcome<bool> {
        if status.next_inline_us.is_none_or(|next_us| next_us > until_us) {
            return Ok(false);
        }
        let (bodies, end_us) = cx.run(ListInlineBodies { after_us: status.inline_us, until_us }).await?;
        let is_worth_it = end_us < until_us || bodies.iter().map(|body| body.bytes).sum::<u64>() >= bytes_min;
        if is_worth_it {
            (self.packs, self.inline_us) = (packs(bodies, config.object_bytes()), Some(end_us));
        }
        Ok(is_worth_it)
    }
}

/// Divides bodies into objects. Each is of one queue, since the bodies of a queue tend to die together.
fn packs(mut bodies: Vec<Body>, bytes_max: u64) -> VecDeque<Vec<Body>> {
    bodies.sort_unstable_by_key(|body| (body.queue, body.partition, body.offsets.start));
    let (mut packs, mut bytes) = (VecDeque::<Vec<Body>>::new(), 0);
    for body in bodies {
        bytes += body.bytes;
        match packs.back_mut() {
            Some(pack) if pack[0].queue == body.queue && bytes <= bytes_max && pack.len() < OBJECT_BODIES_MAX => {
                pack.push(body);
            }
            _ => {
                bytes = body.bytes;
                packs.push_back(vec![body]);
            }
        }
    }
    packs
}
