//! The role's part in [homes](queen_model::homes): it serves requests with their terms, gives its pulse, and keeps the data shards'
//! routes up to date.

use std::{collections::HashMap, sync::Arc};

use queen_contracts::{
    homes::{Routes, group_key, queue_key},
    store::StoreAnswer,
};
use queen_fabric::port::Ticket;
use queen_model::{
    homes::{FORMAT, Pulse, Terms},
    id::hash_of_id,
    request::{Answer, Request, Scope},
    store::Work,
};
use queen_wire::mesh::PartitionHint;

use super::{Role, shared_queues::SharedQueues};
use crate::StoreConfig;

/// If the database has not answered for this long, the broker tests it by reading its clock.
const DOUBT_US: u64 = 50_000;
/// If it has not answered for this long, the broker stops giving its pulse.
const STALL_US: u64 = 200_000;

/// Only a broker with peers and a database that they may share has one.
pub(super) struct Homes {
    pub(super) queues: SharedQueues,
    routes: Arc<Routes>,
    /// The shards that wait for other routes.
    watchers: Vec<Ticket>,
    /// The unanswered pops that have a share or count towards a split, and how many each group has.
    pops: HashMap<Ticket, CountedPop>,
    group_pops: HashMap<(u64, u64), u32>,
    /// A hash of the settings in a fingerprint.
    settings: u64,
    /// When the first commit or load began that no outcome of any has followed.
    waiting_since_us: Option<u64>,
}

struct CountedPop {
    /// Its queue and its group.
    key: (u64, u64),
    terms: Terms,
    since_us: u64,
}

impl Homes {
    pub(super) fn new(config: &StoreConfig) -> Self {
        let StoreConfig { requires_encryption, has_job_options, default_start, answer_bytes_max, keys, .. } = config;
        let keys = (keys.present(), Vec::from_iter(keys.ids()));
        let settings =
            format!("{FORMAT} {requires_encryption} {has_job_options} {default_start:?} {answer_bytes_max} {keys:?}");
        let (queues, watchers, pops, group_pops, waiting_since_us) = Default::default();
        let routes = Arc::new(Routes { version: 1, ..Routes::default() });
        Self { queues, routes, watchers, pops, group_pops, settings: hash_of_id(settings.as_bytes()), waiting_since_us }
    }

    pub(super) fn note_work(&mut self, work: &Work, now_us: u64) {
        if matches!(work, Work::Commit(_) | Work::Load(_)) {
            self.waiting_since_us.get_or_insert(now_us);
        }
    }

    pub(super) fn note_outcome(&mut self) {
        self.waiting_since_us = None;
    }

    pub(super) fn note_request(&mut self, request: &Request, origin: u64, now_us: u64) {
        match request {
            Request::Push(push) => {
                if let Some(queue) = push.queue_for_home() {
                    self.queues.note_request(queue_key(push.tenant, queue), origin, now_us);
                }
            }
            Request::Pop(pop) => {
                if let Some((queue, _)) = pop.queue_for_home() {
                    self.queues.note_request(queue_key(pop.tenant, queue), origin, now_us);
                }
            }
            Request::Configure { tenant, queue, .. } | Request::Delete { tenant, queue } => {
                self.queues.note_change(queue_key(*tenant, queue), now_us);
            }
            _ => {}
        }
    }

    pub(super) fn note_answer(&mut self, ticket: Ticket, answer: &mut Answer, now_us: u64) {
        let Some(CountedPop { key, terms, since_us }) = self.pops.remove(&ticket) else { return };
        let others = self.group_pops.remove(&key).expect("it was counted") - 1;
        self.group_pops.extend((others > 0).then_some((key, others)));
        let Answer::Popped(popped) = answer else { return };
        popped.share_pops = others;
        if terms.may_split {
            self.queues.note_pop(key, terms.share.map_or(1, |share| share.count), popped, now_us - since_us, now_us);
        }
    }
}

impl Role {
    pub(super) fn with_homes(&mut self, act: impl FnOnce(&mut Homes, u64)) {
        if let Some(homes) = &mut self.homes {
            act(homes, super::micros(self.started.elapsed()));
        }
    }

    /// Notes that another broker has written a queue.
    pub(super) fn note_hint(&mut self, place: &PartitionHint) {
        if let Some(tenant) = place.tenant {
            self.with_homes(|homes, now_us| homes.queues.note_hint(queue_key(tenant, &place.queue), now_us));
        }
    }

    /// `None` while this broker must neither serve others nor be served by them.
    fn fingerprint(&self) -> Option<u64> {
        let is_ordinary = self.switches == Some((false, false)) && self.are_pushes_stored();
        Some(self.homes.as_ref()?.settings ^ self.observed.incarnation.filter(|_| is_ordinary)?.cast_unsigned())
    }

    pub(super) fn pulse(&mut self) -> Option<Pulse> {
        let (fingerprint, now_us) = (self.fingerprint()?, self.now_us());
        let waited_us = self.homes.as_ref()?.waiting_since_us.map_or(0, |since_us| now_us - since_us);
        let store_us = self.log.read_store_time_us(waited_us >= DOUBT_US, now_us)?;
        (waited_us < STALL_US).then_some(Pulse { fingerprint, store_us })
    }

    pub(super) fn serve_homed(&mut self, ticket: Ticket, (request, terms, origin): (Request, Terms, u64)) {
        let is_forwarded = terms.until_us.is_some();
        let is_unfit = is_forwarded && self.fingerprint().is_none();
        if let Some(why) = self.encryption.refusal(&request).or_else(|| is_unfit.then(|| "no home just now".into())) {
            return self.port.answer(ticket, StoreAnswer::Unavailable(why));
        }
        if !is_forwarded && self.counts_usage() {
            self.count_usage(ticket, &request);
        }
        let now_us = self.now_us();
        if let Some(homes) = &mut self.homes {
            homes.note_request(&request, origin, now_us);
            if let Request::Pop(pop) = &request
                && let Scope::Queue(queue) = &pop.scope
                && (terms.may_split || terms.share.is_some())
            {
                let key = (queue_key(pop.tenant, queue), group_key(pop.tenant, queue, &pop.group));
                homes.pops.insert(ticket, CountedPop { key, terms, since_us: now_us });
                *homes.group_pops.entry(key).or_default() += 1;
            }
        }
        let key = self.log.submit_on_terms(super::Caller::Shard(ticket), request, terms, now_us);
        self.operations.insert(ticket, key);
    }

    pub(super) fn watch_routes(&mut self, ticket: Ticket, seen: u64) {
        match &mut self.homes {
            Some(homes) if homes.routes.version == seen => homes.watchers.push(ticket),
            homes => {
                self.port.answer(ticket, StoreAnswer::Routes(homes.as_ref().map(|homes| Arc::clone(&homes.routes))))
            }
        }
    }

    /// Sends what has changed to the shards and to other brokers. Returns when it is due again.
    pub(super) fn publish_routes(&mut self) -> Option<u64> {
        self.homes.as_ref()?;
        let (fingerprint, counts_usage, now_us) = (self.fingerprint(), self.counts_usage(), self.now_us());
        let (homes, peers) = (self.homes.as_mut()?, self.peers.as_mut()?);
        let due_us = homes.queues.expire(now_us);
        homes.queues.take_notices().into_iter().for_each(|notice| peers.announce(notice));
        if homes.queues.take_change()
            || (fingerprint, counts_usage) != (homes.routes.fingerprint, homes.routes.counts_usage)
        {
            homes.routes = Arc::new(Routes {
                version: homes.routes.version + 1,
                fingerprint,
                counts_usage,
                ..homes.queues.routes()
            });
            for ticket in homes.watchers.drain(..) {
                self.port.answer(ticket, StoreAnswer::Routes(Some(Arc::clone(&homes.routes))));
            }
        }
        due_us
    }
}
