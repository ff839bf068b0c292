//! Finds the queues for a pop of a namespace or a task, and lets them take turns.
//!
//! A pop looks at a page of queues, and begins behind the one that its group has last got messages from. Most often one
//! page has them all. Otherwise the pages take turns too: a group stays on a page for as many pops as that has queues, and
//! a pop that finds nothing goes on to the next. Such a pop cannot wait on all its queues, so it polls them. So does one
//! whose groups would take more than the room has, since those of a waiting pop cannot be evicted.
//!
//! Within a page, a higher priority goes first. The queues of each priority take turns among themselves.
//!
//! If one page has all queues, later pops use its [listing](super::listings). They begin with a shortlist of the first
//! queues that may have messages, and look at the others only if those are not enough.

use std::{cmp::Reverse, collections::BTreeMap, mem, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    id::QueueId,
    request::{Answer, PopRequest, Scope},
    row::{GroupRow, QueueRow},
    store::{JobId, Load},
};

use super::{FirstRead, PopOp, listings::Listing};
use crate::{Core, Feature, GroupSlot, OpKey, QueueSlot, StepResult, meter::HashMap, ops::Op};

/// The pause of a waiting pop that has found nothing in several pages.
const POLL_US: u64 = 1_000_000;

/// A pop may wait on this many queues, however full the room is.
const WAITING_GROUPS_MIN: usize = 8;

/// Maximum number of turns that are remembered.
const TURNS_MAX: usize = 4096;

/// Maximum number of priorities of which a turn remembers the last queue.
const PRIORITIES_MAX: usize = 64;

/// A tenant, a namespace, a task and a group.
pub(super) type Selection = (TenantId, Option<Arc<str>>, Option<Arc<str>>, Arc<str>);

/// Whose turn it is, for each group and what it pops.
#[derive(Debug, Default)]
pub(crate) struct Turns(HashMap<Selection, Turn>);

#[derive(Debug, Default)]
struct Turn {
    /// The name at which the page begins, and how many pops it has served.
    from: Arc<str>,
    served: usize,
    /// The queue that was served last, for each priority.
    last: BTreeMap<i64, QueueId>,
    /// When the group's first pop came, until it has been through all pages. It starts there in the queues of each.
    since_us: Option<i64>,
}

/// How far a pop is with its queues.
#[derive(Debug, Default)]
pub(crate) struct Discovery {
    /// The name at which its page begins, once that is chosen.
    from: Option<Arc<str>>,
    page: Option<Page>,
    /// Whether it has left out pages at the beginning.
    must_wrap: bool,
    source: Source,
    /// Whether it has had a shortlist in vain, or has waited. One that was woken has to pass that on to all its groups.
    needs_all: bool,
    /// Whether any of its shortlists was cut.
    was_cut: bool,
}

/// Where a pop has its queues from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Source {
    #[default]
    Unchosen,
    Store,
    /// All of a listing.
    Listing,
    /// Those of a listing that may have messages. If it is cut, there may be more of them.
    Shortlist {
        is_cut: bool,
    },
}

impl Discovery {
    /// The state in which a pop waits.
    pub(crate) fn waiting() -> Self {
        Self { needs_all: true, ..Self::default() }
    }

    /// Whether the store was not asked for its queues, so that another broker may have changed them.
    pub(crate) fn is_from_listing(&self) -> bool {
        matches!(self.source, Source::Listing | Source::Shortlist { .. })
    }

    /// Whether it has left out queues that may have messages.
    pub(crate) fn is_cut(&self) -> bool {
        self.source == Source::Shortlist { is_cut: true }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Page {
    /// The job that has read it.
    pub(super) job: JobId,
    queues: Arc<[QueueId]>,
    /// The name at which the next one begins.
    next: Option<Arc<str>>,
}

impl Turns {
    fn of(&mut self, pop: &PopOp) -> Option<&mut Turn> {
        let selection = selection(&pop.request)?;
        if self.0.len() >= TURNS_MAX && !self.0.contains_key(&selection) {
            self.0.clear();
        }
        Some(self.0.entry(selection).or_insert_with(|| Turn { since_us: pop.arrived_us, ..Turn::default() }))
    }
}

fn selection(request: &PopRequest) -> Option<Selection> {
    let Scope::Discover { namespace, task } = &request.scope else { return None };
    Some((request.tenant, namespace.clone(), task.clone(), Arc::clone(&request.group)))
}

impl Turn {
    /// Goes to the page that begins at a name, or back to the first.
    fn turn_page(&mut self, next: Option<Arc<str>>) {
        self.since_us = self.since_us.filter(|_| next.is_some());
        (self.from, self.served) = (next.unwrap_or_default(), 0);
    }
}

impl<F: Feature> Core<F> {
    /// The queues of a pop's page, in the order of their turns. Returns `None` while they are being read.
    pub(crate) fn discover(&mut self, key: OpKey, pop: &mut PopOp) -> Option<Vec<QueueSlot>> {
        let turn = self.waitlists.turns().of(pop)?;
        let Discovery { from, must_wrap, .. } = &mut pop.discovery;
        let from = Arc::clone(from.get_or_insert_with(|| {
            *must_wrap = !turn.from.is_empty();
            Arc::clone(&turn.from)
        }));
        if !from.is_empty() {
            pop.arrived_us = turn.since_us.or(pop.arrived_us);
        }
        let (last, selection) = (turn.last.clone(), selection(&pop.request)?);
        if pop.discovery.source != Source::Store {
            let is_allowed = |&queue: &QueueSlot| self.may_read(queue, &pop.request.clearance);
            let listing = self.listings.get(selection.clone());
            let listing = listing.filter(|listing| from.is_empty() && !listing.forbidden.iter().any(is_allowed));
            pop.discovery.page = listing.as_ref().map(|listing| listing.page.clone());
            pop.discovery.source = Source::Listing;
            if let Some(listing) = listing.filter(|_| !pop.discovery.needs_all) {
                let (queues, is_cut) = self.shortlist(&listing, &last, pop);
                if !queues.is_empty() {
                    pop.discovery.source = Source::Shortlist { is_cut };
                    pop.discovery.was_cut |= is_cut;
                    return Some(queues);
                }
                // What another broker has pushed may make a shortlist.
                if self.refresh_once(key, &mut pop.refreshed, &[]) {
                    return None;
                }
            }
        }
        if let Some(Page { queues, .. }) = &pop.discovery.page {
            // One that is missing was deleted or evicted.
            if let Some(queues) = queues.iter().map(|id| self.cache.queue_by_id(*id)).collect() {
                return Some(self.in_turn(queues, &last));
            }
        }
        pop.discovery.source = Source::Store;
        self.listings.watch(selection.clone(), self.jobs.last());
        let (tenant, namespace, task, group) = selection;
        // The last row tells where the next page begins.
        let limit = self.room.queues_per_page() as u32 + 1;
        self.need(key, Load::Discover { tenant, namespace, task, group, from, limit });
        None
    }

    /// The first queues of a listing that are not idle, until enough of them have candidates to fill a pop. Also returns
    /// whether that was before the listing's end.
    fn shortlist(&mut self, listing: &Listing, last: &BTreeMap<i64, QueueId>, pop: &PopOp) -> (Vec<QueueSlot>, bool) {
        let (mut queues, mut wanted) = (Vec::new(), pop.partitions_max());
        for (priority, tier) in &listing.tiers {
            let served = last.get(priority).and_then(|last| tier.iter().position(|(id, _)| id == last));
            let (before, behind) = tier.split_at(served.map_or(0, |served| served + 1));
            for &(_, slot) in behind.iter().chain(before) {
                if wanted == 0 {
                    return (queues, true);
                }
                let group = &mut self.groups[slot];
                group.tidy();
                let (queue, has_candidates) = (group.queue, !group.ready.is_empty() || group.has_unread());
                let is_idle = !has_candidates
                    && group.timed.first().is_none()
                    && self.moving.find(&[slot]).is_none()
                    && self.commits.shared_of(slot).is_empty()
                    && self.deferred_ends.of_queue(queue).next().is_none();
                if !is_idle && self.may_read(queue, &pop.request.clearance) {
                    queues.push(queue);
                    wanted -= usize::from(has_candidates);
                }
            }
        }
        (queues, false)
    }

    /// Repeats the step of a pop that has a shortlist, with all its queues.
    pub(crate) fn widen(&mut self, key: OpKey, pop: &mut PopOp) -> Option<StepResult> {
        let Source::Shortlist { .. } = pop.discovery.source else { return None };
        // Its refresh has not read the blocking cursors of those that were cut off.
        pop.refreshed &= !pop.discovery.was_cut;
        pop.discovery.needs_all = true;
        // That was no round of reading segments.
        self.ops[key].rounds = self.ops[key].rounds.saturating_sub(1);
        Some(self.step_pop(key, pop))
    }

    /// Makes a listing, if a pop has read all its queues in one page. It has just prepared its group on them.
    pub(crate) fn keep_listing(&mut self, pop: &PopOp) {
        let Discovery { from: Some(from), page: Some(page), source: Source::Store, .. } = &pop.discovery else {
            return;
        };
        let Some(selection) = selection(&pop.request).filter(|_| from.is_empty() && page.next.is_none()) else {
            return;
        };
        let priority = |group: GroupSlot| self.priority_of(self.groups[group].queue);
        let with_id = |&group: &GroupSlot| (self.cache[self.groups[group].queue].row.id, group);
        let tiers = pop.groups.chunk_by(|&one, &next| priority(one) == priority(next));
        let tiers = tiers.map(|tier| (priority(tier[0]), tier.iter().map(with_id).collect())).collect();
        let queues = page.queues.iter().filter_map(|&id| self.cache.queue_by_id(id));
        let forbidden = queues.filter(|&queue| !self.may_read(queue, &pop.request.clearance)).collect();
        self.listings.keep(selection, Listing { page: page.clone(), tiers, forbidden });
    }

    /// Orders queues by priority. Within each, the one behind the last that was served comes first.
    fn in_turn(&self, mut queues: Vec<QueueSlot>, last: &BTreeMap<i64, QueueId>) -> Vec<QueueSlot> {
        queues.sort_by_key(|&queue| Reverse(self.priority_of(queue)));
        for equals in queues.chunk_by_mut(|&one, &next| self.priority_of(one) == self.priority_of(next)) {
            let last = last.get(&self.priority_of(equals[0]));
            let served = equals.iter().position(|&queue| Some(&self.cache[queue].row.id) == last);
            equals.rotate_left(served.map_or(0, |served| served + 1));
        }
        queues
    }

    /// The priority that is in force for a queue.
    pub(crate) fn priority_of(&self, queue: QueueSlot) -> i64 {
        self.job_options(queue).map_or(0, |options| options.priority)
    }

    /// A queue's options, if its `priority`, `maxSize` and `retryDelay` are in force.
    pub(crate) fn job_options(&self, queue: QueueSlot) -> Option<&queen_model::options::QueueOptions> {
        Some(&self.cache[queue].row.options).filter(|options| self.has_job_options || options.has_job_options)
    }

    /// Whether the queues of a pop's groups, which are in turn, differ in priority.
    pub(crate) fn has_mixed_priorities(&self, groups: &[GroupSlot]) -> bool {
        let priority = |&group: &GroupSlot| self.priority_of(self.groups[group].queue);
        groups.first().map(priority) != groups.last().map(priority)
    }

    /// Hands a page of queues to the pops that wait for it. The next one begins at `next`.
    pub(crate) fn hand_out_page(
        &mut self,
        rows: &[(QueueRow, Vec<GroupRow>)],
        next: Option<Arc<str>>,
        waiters: &[OpKey],
    ) {
        let page = Page { job: self.jobs.current(), queues: rows.iter().map(|(row, _)| row.id).collect(), next };
        // The group may have begun at another broker, or before a restart.
        let starts = rows.iter().flat_map(|(_, groups)| groups).filter(|group| &*group.mode == "new");
        let began_us = starts.map(|group| group.from_us - 1).min().filter(|_| page.next.is_some());

        for &key in waiters {
            if let Some(pop) = self.ops.get_mut(key).and_then(Op::pop) {
                pop.discovery.page = Some(page.clone());
                if let Some((began_us, turn)) = began_us.zip(self.waitlists.turns().of(pop)) {
                    turn.since_us = turn.since_us.map(|since_us| since_us.min(began_us));
                }
            }
        }
    }

    /// Notes the last group that a pop has claimed messages of.
    pub(crate) fn note_turn(&mut self, pop: &PopOp, group: GroupSlot) {
        let (Some(from), Some(page)) = (&pop.discovery.from, &pop.discovery.page) else { return };
        let (queue, priority) = (self.groups[group].queue, self.priority_of(self.groups[group].queue));
        let Some(turn) = self.waitlists.turns().of(pop) else { return };
        if turn.last.len() == PRIORITIES_MAX && !turn.last.contains_key(&priority) {
            turn.last.pop_first();
        }
        turn.last.insert(priority, self.cache[queue].row.id);
        turn.served += usize::from(turn.from == *from);
        if turn.from == *from && turn.served >= page.queues.len() {
            turn.turn_page(page.next.clone());
        }
    }

    /// Takes a pop that has found nothing to its next page. Returns `None` if one page has all its queues, and there is
    /// room for it to wait on them.
    pub(crate) fn discover_more(&mut self, key: OpKey, pop: &mut PopOp) -> Option<StepResult> {
        let (from, next) = (pop.discovery.from.clone()?, pop.discovery.page.as_ref()?.next.clone());
        let may_wait = pop.groups.len() <= WAITING_GROUPS_MIN || self.room.has_room_for_groups();
        if from.is_empty() && next.is_none() && may_wait {
            return None;
        }
        if self.refresh_once(key, &mut pop.refreshed, &[]) {
            return Some(StepResult::Pending);
        }
        for group in mem::take(&mut pop.groups) {
            self.groups[group].eviction_state.release(key);
        }
        if let Some(turn) = self.waitlists.turns().of(pop).filter(|turn| turn.from == from) {
            turn.turn_page(next.clone());
        }
        (pop.discovery.page, pop.page_rounds, self.ops[key].rounds) = (None, 0, 0);
        // Otherwise it would always time out among very many queues. The next pop goes on from here.
        let is_late = pop.request.wait_ms == 0 && self.ops[key].due_us <= self.mono_us + self.config.timeout_us / 2;
        if !is_late && (next.is_some() || mem::take(&mut pop.discovery.must_wrap)) {
            pop.discovery.from = Some(next.unwrap_or_default());
            self.discover(key, pop);
            return Some(StepResult::Pending);
        }
        if pop.request.wait_ms == 0 || pop.first_read == FirstRead::Late || self.ops[key].due_us <= self.mono_us {
            return Some(StepResult::Answer(Answer::Popped(pop.empty())));
        }
        (pop.discovery, pop.first_read, pop.refreshed) = (Discovery::waiting(), FirstRead::Done, false);
        (self.ops[key].parked, pop.earlier) = (true, Default::default());
        self.deadlines.wake_at(self.mono_us + POLL_US, key);
        Some(StepResult::Pending)
    }
}
