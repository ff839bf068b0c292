//! The processes that share some transactional ids, and the network between them and the brokers.

use queen_kafka::transaction::{EPOCH_MAX, Step, TransactionCall, step};
use queen_model::{kafka::transactions::TransactionalId, request::Answer};

use super::{
    Scene,
    events::Event,
    listener::{Listener, Message},
    process::Process,
};
use crate::{
    clients::TENANT,
    cluster::{Cluster, SECOND_US, Token},
};

/// The longest timeout of a transaction.
pub const TIMEOUT_MAX_US: u64 = 4 * SECOND_US;

pub struct Producers {
    ids: Vec<TransactionalId>,
    /// Several may have one id. All but one of those are zombies, or will be.
    processes: Vec<Process>,
    listener: Listener,
    /// Copies of requests that the network still has.
    delayed: Vec<(TransactionalId, Message)>,
}

impl Producers {
    /// Some of the ids have nearly used up their epochs.
    pub fn new(cluster: &mut Cluster) -> Self {
        let count = cluster.random.pick(&[1, 2, 3, 5]);
        let ids: Vec<_> =
            (0..count).map(|at| TransactionalId { tenant: TENANT, name: format!("tx-{at}").into() }).collect();
        for id in &ids {
            if cluster.random.chance(30) {
                let init = TransactionCall::Init { timeout_ms: 1, given: None };
                let Ok(Step::Write(mut row)) = step(None, &init, cluster.random.next_u64() >> 2) else {
                    panic!("a row")
                };
                (row.producer.epoch, row.written_us) =
                    (EPOCH_MAX - cluster.random.below(6), cluster.now_us.cast_signed());
                cluster.store.transactions.rows.insert(id.clone(), row);
            }
        }
        let processes = ids.iter().map(|id| Process::start(cluster, id.clone())).collect();
        Self { ids, processes, listener: Listener::default(), delayed: Vec::new() }
    }

    /// A process sends its next request, if it has one.
    pub fn act(&mut self, scene: &mut Scene) {
        let at = scene.cluster.random.below(self.processes.len().max(1));
        let Some(process) = self.processes.get_mut(at) else { return };
        let Some(message) = process.next_message(scene) else { return };
        if process.may_arrive_late(&message) && scene.cluster.random.chance(5) {
            self.delayed.push((process.id.clone(), message.clone()));
        }
        let token = self.listener.accept(scene, process.broker, &process.id, message);
        process.sent(token);
    }

    /// Something goes wrong for a process, or another one starts.
    pub fn disturb(&mut self, scene: &mut Scene) {
        let random = &mut scene.cluster.random;
        let id = &self.ids[random.below(self.ids.len())];
        let at = self.processes.iter().position(|process| process.id == *id && random.chance(80));
        match (random.below(100), at) {
            (roll, _) if roll < 5 || self.processes.iter().all(|process| process.id != *id) => {
                self.processes.push(Process::start(&mut scene.cluster, id.clone()));
            }
            (5..8, Some(at)) => self.processes[at].pause_until(scene.cluster.now_us + random.below(2 * TIMEOUT_MAX_US)),
            (8..11, Some(at)) => drop(self.processes.swap_remove(at)),
            (11..60, Some(at)) => {
                self.reconnect(at, scene.cluster.any_broker());
                if scene.cluster.random.chance(30) {
                    self.processes[at].leave_commit_to_heir(&mut scene.cluster);
                }
            }
            _ if !self.delayed.is_empty() => {
                let (id, message) = self.delayed.swap_remove(random.below(self.delayed.len()));
                let broker = scene.cluster.any_broker();
                self.listener.accept(scene, broker, &id, message);
                scene.events.note(Event::LateRequest);
            }
            _ => {}
        }
    }

    /// A process gives up its connection. The broker goes on with what it has sent.
    fn reconnect(&mut self, at: usize, broker: usize) {
        if let Some(token) = self.processes[at].reconnect(broker) {
            self.listener.drop_if_unread(token);
        }
    }

    pub fn reconnect_from(&mut self, scene: &mut Scene, crashed: usize) {
        self.listener.crash(crashed);
        self.leave(crashed, scene.cluster.any_broker());
    }

    /// The processes at one broker connect to another.
    pub fn leave(&mut self, from: usize, to: usize) {
        for at in 0..self.processes.len() {
            if self.processes[at].broker == from {
                self.reconnect(at, to);
            }
        }
    }

    pub fn receive(&mut self, scene: &mut Scene, token: Token, answer: Answer) {
        if let Some((token, reply)) = self.listener.advance(scene, token, answer)
            && let Some(at) = self.processes.iter().position(|process| process.awaits(token))
            && self.processes[at].receive(scene, token, reply).is_break()
        {
            self.processes.swap_remove(at);
        }
    }

    /// All processes and their requests are gone.
    pub fn stop(&mut self) {
        (self.processes, self.listener, self.delayed) = Default::default();
    }
}
