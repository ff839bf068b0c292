//! Finds the queues for a pop of a namespace or a task, and lets them take turns.
//!
//! A pop looks at a page of queues, and begins behind the one that its group has last got messages from. Most often one
//! page has them all. Otherwise the pages take turns too: a group stays on a page for as many pops as that has queues, and
//! a pop that finds nothing goes on to the next. Such a pop cannot wait on all its queues, so it polls them. So does one
//! whose groups would take more than the room has, since those of a waiting pop cannot be evicted.
//!
//! Within a page, a higher priority goes first. The queues of each priority take turns among themselves.

use std::{cmp::Reverse, collections::BTreeMap, mem, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    id::QueueId,
    request::{Answer, PopRequest, Scope},
    row::{GroupRow, QueueRow},
    store::Load,
};

use crate::{
    Log, StepResult,
    meter::HashMap,
    ops::{
        kind::{Kind, PopOp},
        operations::OpKey,
    },
    reads::first_read::FirstRead,
    rows::table::{GroupSlot, QueueSlot},
};

/// The pause of a waiting pop that has found nothing in several pages.
const POLL_US: u64 = 1_000_000;

/// A pop may wait on this many queues, however full the room is.
const WAITING_GROUPS_MIN: usize = 8;

/// Maximum number of turns that are remembered.
const TURNS_MAX: usize = 4096;

/// Maximum number of priorities of which a turn remembers the last queue.
const PRIORITIES_MAX: usize = 64;

/// A tenant, a namespace, a task and a group.
type Selection = (TenantId, Option<Arc<str>>, Option<Arc<str>>, Arc<str>);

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
}

#[derive(Clone, Debug)]
struct Page {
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

impl<T: Copy> Log<T> {
    /// The queues of a pop's page, in the order of their turns. Returns `None` while they are being read.
    pub(crate) fn discover(&mut self, key: OpKey, pop: &mut PopOp) -> Option<Vec<QueueSlot>> {
        let turn = self.waitlists.turns().of(pop)?;
        let Discovery { from, page, must_wrap } = &mut pop.discovery;
        let from = Arc::clone(from.get_or_insert_with(|| {
            *must_wrap = !turn.from.is_empty();
            Arc::clone(&turn.from)
        }));
        if !from.is_empty() {
            pop.arrived_us = turn.since_us.or(pop.arrived_us);
        }
        if let Some(Page { queues, .. }) = page {
            let last = turn.last.clone();
            // One that is missing was deleted or evicted.
            if let Some(queues) = queues.iter().map(|id| self.cache.queue_by_id(*id)).collect() {
                return Some(self.in_turn(queues, &last));
            }
        }
        let (tenant, namespace, task, group) = selection(&pop.request)?;
        // The last row tells where the next page begins.
        let limit = self.room.queues_per_page() as u32 + 1;
        self.need(key, Load::Discover { tenant, namespace, task, group, from, limit });
        None
    }

    /// Orders queues by priority. Within each, the one behind the last that was served comes first.
    fn in_turn(&self, mut queues: Vec<QueueSlot>, last: &BTreeMap<i64, QueueId>) -> Vec<QueueSlot> {
        if self.has_job_options {
            queues.sort_by_key(|&queue| Reverse(self.priority_of(queue)));
        }
        for equals in queues.chunk_by_mut(|&one, &next| self.priority_of(one) == self.priority_of(next)) {
            let last = last.get(&self.priority_of(equals[0]));
            let served = equals.iter().position(|&queue| Some(&self.cache[queue].row.id) == last);
            equals.rotate_left(served.map_or(0, |served| served + 1));
        }
        queues
    }

    /// The priority that is in force for a queue.
    pub(crate) fn priority_of(&self, queue: QueueSlot) -> i64 {
        if self.has_job_options { self.cache[queue].row.options.priority } else { 0 }
    }

    /// Whether the queues of a pop's groups, which are in turn, differ in priority.
    pub(crate) fn has_mixed_priorities(&self, groups: &[GroupSlot]) -> bool {
        let priority = |&group: &GroupSlot| self.priority_of(self.groups[group].queue);
        groups.first().map(priority) != groups.last().map(priority)
    }

    /// Caches a page of queues, and hands it to the pops that wait for it.
    pub(crate) fn discovered(&mut self, load: &Load, mut rows: Vec<(QueueRow, Vec<GroupRow>)>, waiters: &[OpKey]) {
        let Load::Discover { group: name, limit, .. } = load else { unreachable!("asked for queues") };
        let next = (rows.len() == *limit as usize).then(|| rows.pop()).flatten().map(|(row, _)| row.name);
        let page = Page { queues: rows.iter().map(|(row, _)| row.id).collect(), next };
        // The group may have begun at another broker, or before a restart.
        let starts = rows.iter().flat_map(|(_, groups)| groups).filter(|group| &*group.mode == "new");
        let began_us = starts.map(|group| group.from_us - 1).min().filter(|_| page.next.is_some());
        let user = waiters.iter().copied().find(|&key| self.ops.get(key).is_some());
        for (row, mut found) in rows {
            let is_new = self.cache.queue_by_id(row.id).is_none();
            let queue = self.put_queue(&row, Vec::new());
            self.cache[queue].lacks_groups |= is_new;
            let group = self.put_registration(queue, name, found.pop());
            user.into_iter().for_each(|key| self.groups[group].eviction_state.hold(key, &self.ops));
        }
        for &key in waiters {
            if let Some(Kind::Pop(pop)) = self.ops.get_mut(key).map(|op| &mut op.kind) {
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
        (pop.discovery, pop.first_read, pop.refreshed) = (Discovery::default(), FirstRead::Done, false);
        (self.ops[key].parked, pop.earlier) = (true, Default::default());
        self.deadlines.wake_at(self.mono_us + POLL_US, key);
        Some(StepResult::Pending)
    }
}
