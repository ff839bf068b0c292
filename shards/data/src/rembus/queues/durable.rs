//! Durable subscriptions. Each is a consumer group with the subscriber's name.

use std::{
    cell::{Cell, RefCell},
    collections::HashSet,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use queen_auth::Access;
use queen_coop as coop;
use queen_model::{
    clearance::Clearance,
    id::Uuid,
    leases::Holder,
    record::Record,
    request::{
        Ack, AckRequest, AckStatus, Answer, ExtendRequest, FacadeRule, Leasing, PopRequest, Popped, Request, Scope,
        Start,
    },
};
use queen_rembus::{frame::FrameId, router::Sent};
use queen_runtime::{self as rt, Notify};

use super::{
    super::{Rembus, memory},
    cancellable,
    catalog::QueueName,
    message::{self, Message},
};

/// One subscriber's durable subscription to one queue.
pub(super) struct DurableSubscription {
    pub(super) queue: QueueName,
    pub(super) name: Arc<str>,
    /// Where the group starts if it is new.
    pub(super) start: Start,
    /// Notified when the subscriber connects, disconnects, acks or unsubscribes, and when the rules change.
    pub(super) changed: Notify,
    /// The publications that the subscriber has acked.
    pub(super) delivered: RefCell<HashSet<FrameId>>,
    /// Set when the subscription ends, or the broker stops.
    pub(super) is_over: Cell<bool>,
}

/// How long one request waits for messages.
const WAIT_MS: u64 = 5000;

/// The maximum number of messages in flight to a subscriber.
const BATCH: u32 = 200;

/// The lease on them. If the broker is killed, they are delivered again once it has expired.
const LEASE_S: u64 = 10;

/// How often the lease is extended while acks are outstanding, and how many times.
const EXTEND_INTERVAL: Duration = Duration::from_secs(4);
const EXTENSIONS_MAX: u32 = 7;

/// The pause after a failure, and while memory is short.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

impl DurableSubscription {
    /// Delivers messages whenever the subscriber is connected and may have them, until it unsubscribes.
    pub(super) async fn serve(self: Rc<Self>, rembus: Rc<Rembus>) {
        rt::set_tenant(self.queue.0.turn_key());
        let is_served = || rembus.hub().router.borrow().is_served(&self.name, &self.queue.1);
        while !self.is_over.get() {
            if !is_served() {
                self.changed.wait().await;
                continue;
            }
            if memory::is_short(&rembus.shard.node) {
                rt::sleep(RETRY_INTERVAL).await;
                continue;
            }
            let is_gone = || self.is_over.get() || !is_served();
            let Some(popped) = cancellable(is_gone, &self.changed, self.pop(&rembus)).await else { continue };
            match popped {
                Some(popped) if !popped.runs.is_empty() => self.deliver(&rembus, &popped).await,
                Some(_) => {}
                None => rt::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    fn holder(&self, rembus: &Rembus) -> Arc<Holder> {
        let router = rembus.hub().router.borrow();
        let (grant, address) = router.link_of_subscriber(&self.name).unzip();
        Holder::new("rembus", address.flatten(), grant.and_then(|grant| grant.subject.as_deref()), Some(&self.name))
    }

    async fn pop(&self, rembus: &Rc<Rembus>) -> Option<Popped> {
        let rights = rembus.hub().router.borrow().rights_of_subscriber(&self.name);
        let request = PopRequest {
            tenant: self.queue.0,
            scope: Scope::Queue(Arc::clone(&self.queue.1)),
            group: Arc::clone(&self.name),
            batch: BATCH,
            partitions: 1,
            wait_ms: WAIT_MS,
            bytes_max: None,
            auto_ack: false,
            lease_s: Some(LEASE_S as i64),
            start: Some(self.start),
            conflation: None,
            leasing: Leasing::Partition,
            acks_renew: false,
            yields_to_kafka: false,
            holder: Some(self.holder(rembus)),
            facades: FacadeRule::Ignore,
            // Or the pop would create the queue again after its deletion.
            clearance: rights.map_or_else(Clearance::default, |rights| Clearance::new(rights, Access::ReadWrite)),
        };
        match rembus.shard.store.request(Request::Pop(request)).await {
            Ok(Answer::Popped(popped)) => Some(popped),
            _ => None,
        }
    }

    /// Converts a record and writes its frame, unless another subscription has done that. It may pause.
    fn read(&self, rembus: &Rembus, record: &Record<'_>, id: Uuid) -> Rc<Message> {
        let message = rembus.hub().queues.messages.read(record, id);
        if let (None, Ok(publication)) = (message.acked_frame.get(), message.publication(&self.queue.1)) {
            let frame = coop::pausable(|| publication.acked_frame());
            message.acked_frame.get_or_init(|| memory::charged_anyway(&rembus.shard.node, frame));
        }
        message
    }

    /// Sends one message. One that cannot be converted to a publication is skipped, so that the group moves past it.
    fn send(&self, rembus: &Rembus, message: &Message) -> Sent {
        match message.publication(&self.queue.1) {
            Ok(publication) => {
                let frame = message.acked_frame.get().expect("it was written when the message was read");
                rembus.hub().router.borrow_mut().send_durable(&self.name, &publication, frame, rembus.shard.now_ms())
            }
            Err(error) => {
                rembus.message_lost(&self.queue.1, message, error);
                Sent::Skipped
            }
        }
    }

    /// Sends messages to the subscriber, and commits those that it acks.
    async fn deliver(&self, rembus: &Rc<Rembus>, popped: &Popped) {
        let Some(lease) = popped.lease else { return };
        let mut messages = Vec::new();
        for run in &popped.runs {
            for (record, id) in message::records(run.number, &run.slices) {
                let units = message::translation_units(record.payload.len());
                messages.push((run.partition_id, rt::sliced_in_parts(units, || self.read(rembus, &record, id)).await));
                rt::yield_if_spent().await;
            }
        }
        // Without a pause, or the later ones could reach a new link of the subscriber before the earlier ones.
        let (mut sent, mut is_present) = (Vec::new(), true);
        self.delivered.borrow_mut().clear();
        for (partition, message) in messages {
            match self.send(rembus, &message) {
                Sent::Yes => {}
                Sent::Skipped => drop(self.delivered.borrow_mut().insert(message.id())),
                Sent::Away => {
                    is_present = false;
                    break;
                }
            }
            sent.push((partition, message));
        }
        rembus.apply_outputs();
        let is_done = || sent.iter().all(|(_, message)| self.delivered.borrow().contains(&message.id()));
        let is_over = || !is_present || is_done() || !rembus.hub().router.borrow().is_present(&self.name);
        for _ in 0..EXTENSIONS_MAX {
            let acked = async {
                while !is_over() {
                    self.changed.wait().await;
                }
            };
            if rt::timeout(EXTEND_INTERVAL, acked).await.is_some() {
                break;
            }
            let request = ExtendRequest {
                tenant: self.queue.0,
                lease: Some(lease),
                seconds: LEASE_S,
                clearance: Default::default(),
            };
            // If this fails, the messages are delivered again.
            let _extended = rembus.shard.store.request(Request::Extend(request)).await;
        }
        // To keep the order, everything from the first unacked message on is delivered again.
        let is_acked = |(_, message): &&(_, Rc<Message>)| self.delivered.borrow().contains(&message.id());
        let acked = &sent[..sent.iter().take_while(is_acked).count()];
        let acks = acked.iter().map(|(partition, message)| Ack {
            partition: Some(*partition),
            transaction_id: Some(message.transaction_id.clone()),
            status: AckStatus::Completed,
            lease: Some(Some(lease)),
            error: None,
            retry_after_ms: None,
        });
        let (tenant, group, acks) = (self.queue.0, Arc::clone(&self.name), acks.collect::<Vec<_>>());
        let is_complete = is_present && acked.len() == sent.len();
        if !acks.is_empty() {
            let request = AckRequest { tenant, group: Arc::clone(&group), acks, clearance: Default::default() };
            // If this fails, the lease expires, and the messages are delivered again.
            if rembus.shard.store.request(Request::Ack(request)).await.is_ok() {
                let mut router = rembus.hub().router.borrow_mut();
                let publications = acked.iter().filter_map(|(_, message)| message.publication(&self.queue.1).ok());
                publications.for_each(|publication| router.committed(&self.name, &publication));
            }
            rembus.apply_outputs();
        }
        if !is_complete {
            let partitions = popped.runs.iter().map(|run| run.partition_id).collect();
            // A message that was sent and not acked may have crashed the component, so the attempt counts.
            let request = if acked.len() < sent.len() {
                Request::Abandon { tenant, group, lease, partitions }
            } else {
                Request::Requeue { tenant, group, lease, partitions }
            };
            let _released = rembus.shard.store.request(request).await;
        }
    }
}
