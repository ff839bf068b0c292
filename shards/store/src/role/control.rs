//! The operators' switches and grants in the store role. This module changes them, notifies the data shards that watch
//! them, and reloads them regularly if other brokers share the database.
//!
//! Only one job runs at a time. So the latest outcome always reflects the latest write, whichever connection or thread
//! it comes from.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_contracts::{
    Control, ControlAsk, Switch,
    mesh::MeshAsk,
    queries::{
        reads::{LoadControl, LoadFeatures},
        writes::ChangeControl,
    },
    store::{StoreAnswer, StoreProtocol},
};
use queen_fabric::port::{Port, Ticket};
use queen_model::store::StoreFailure;

use super::{Role, TIMED_OUT, queries::Queries};

/// The switches and grants, and the requests about them.
#[derive(Default)]
pub(super) struct ControlState {
    control: Arc<Control>,
    /// Rises with every change; 0 until `control` was read from the database.
    version: u64,
    /// The maintenance switches for pushes and pops, as last read from the database, until
    /// [`take_confirmed`](Self::take_confirmed) takes them.
    confirmed: Option<(bool, bool)>,
    /// The same switches as other brokers know them: what this broker last sent to them, or they to it.
    known_to_peers: Option<(bool, bool)>,
    /// Whether this broker has set any other switch since then. The mesh has no message for those, so the pop
    /// switch is sent again, at which peers read all switches.
    has_other_news: bool,
    /// Requests of shards that have this version and wait for the next.
    watchers: Vec<Ticket>,
    /// Requests of data shards that have applied this version and wait until all have.
    applied: Vec<Ticket>,
    /// Jobs in order. The first one is running.
    jobs: VecDeque<ControlJob>,
    /// The pause between two reloads; `None` if no other broker uses the database.
    interval: Option<Duration>,
    /// When the next reload is due; `None` from a job that loads everything until no job is left.
    due: Option<Instant>,
}

/// A job for the database.
struct ControlJob {
    /// The request to answer. `None` for a reload, and for a request that has timed out.
    ticket: Option<Ticket>,
    ask: ControlAsk,
    since: Instant,
    /// The switches that peers have announced while it ran. What it has read of them may be older.
    announced: Vec<(Switch, bool)>,
}

impl ControlState {
    /// Starts from what was loaded at boot, if the database was available.
    pub(super) fn new(loaded: Option<Control>, interval: Option<Duration>) -> Self {
        let version = u64::from(loaded.is_some());
        let confirmed = loaded.as_ref().map(switches);
        Self {
            control: Arc::new(loaded.unwrap_or_default()),
            version,
            confirmed,
            interval,
            due: interval.map(|interval| Instant::now() + interval),
            ..Self::default()
        }
    }

    /// Queues a job for a request.
    pub(super) fn ask(&mut self, ticket: Ticket, ask: ControlAsk, database: &Queries, port: &Port<StoreProtocol>) {
        match ask {
            ControlAsk::LoadFeatures if self.version == 0 => self.enqueue(Some(ticket), ControlAsk::Load, database),
            // No other broker can have changed them.
            ControlAsk::LoadFeatures if self.interval.is_none() => port.answer(ticket, self.answer(false)),
            ask => self.enqueue(Some(ticket), ask, database),
        }
    }

    /// Answers as soon as the version is not `seen`.
    pub(super) fn watch(&mut self, ticket: Ticket, seen: u64, port: &Port<StoreProtocol>) {
        if seen == self.version {
            self.watchers.push(ticket);
        } else {
            port.answer(ticket, self.answer(false));
        }
    }

    /// Notes that a data shard has applied a version. Once all have, each of them gets an answer.
    pub(super) fn applied(&mut self, ticket: Ticket, version: u64, port: &Port<StoreProtocol>) {
        if version != self.version {
            return port.answer(ticket, StoreAnswer::ControlApplied { everywhere: false });
        }
        self.applied.push(ticket);
        // The port connects all data shards and the store.
        if self.applied.len() == port.shards() - 1 {
            self.answer_applied(true, port);
        }
    }

    fn answer_applied(&mut self, everywhere: bool, port: &Port<StoreProtocol>) {
        for ticket in self.applied.drain(..) {
            port.answer(ticket, StoreAnswer::ControlApplied { everywhere });
        }
    }

    /// Answers a cancelled request that was waiting for a version. Other requests are answered as usual.
    pub(super) fn cancel(&mut self, ticket: Ticket, port: &Port<StoreProtocol>) {
        if let Some(at) = self.watchers.iter().position(|&watcher| watcher == ticket) {
            self.watchers.swap_remove(at);
            port.answer(ticket, self.answer(false));
        } else if let Some(at) = self.applied.iter().position(|&waiting| waiting == ticket) {
            self.applied.swap_remove(at);
            port.answer(ticket, StoreAnswer::ControlApplied { everywhere: false });
        }
    }

    /// All switches and grants as far as they are known. They are at their defaults until the database was read.
    pub(super) fn latest(&self) -> &Control {
        &self.control
    }

    /// All switches and grants; `None` until the database was read.
    pub(super) fn known(&self) -> Option<&Control> {
        (self.version > 0).then_some(&*self.control)
    }

    /// Applies a switch that another broker has set. It takes effect at once, but the database has the last word, so
    /// this also starts a reload. The change is not passed on to other brokers: two of them that sent each other
    /// opposite values would never stop.
    pub(super) fn set_by_peer(&mut self, switch: Switch, on: bool, database: &Queries, port: &Port<StoreProtocol>) {
        if self.version > 0 {
            let (push, pop) = self.known_to_peers.get_or_insert_with(|| switches(&self.control));
            match switch {
                Switch::PushMaintenance => *push = on,
                Switch::PopMaintenance => *pop = on,
                // Brokers do not send these to each other.
                Switch::Ephemeral | Switch::Keys | Switch::TimersSchedule | Switch::TimersFire => {}
            }
            let mut control = Control::clone(&self.control);
            control.set(switch, on);
            self.update(control, port);
            if let Some(ControlJob { announced, .. }) = self.jobs.front_mut() {
                announced.retain(|&(other, _)| other != switch);
                announced.push((switch, on));
            }
            self.reload(database);
        }
    }

    /// The switches for the mesh, if they were read from the database since the last call.
    pub(super) fn take_confirmed(&mut self) -> Option<MeshAsk> {
        let (push, pop) = self.confirmed.take()?;
        let before = self.known_to_peers.replace((push, pop));
        let is_news = |was: fn((bool, bool)) -> bool, now| before.map(was) != Some(now);
        let tell_pop = std::mem::take(&mut self.has_other_news) || is_news(|it| it.1, pop);
        Some(MeshAsk::Switches { push, pop, tell_push: is_news(|it| it.0, push), tell_pop })
    }

    /// When [`reload`](Self::reload) is due.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Queues a reload if other brokers may have made changes. It comes after the running job, even if that is a
    /// reload, since that one may still fail.
    pub(super) fn reload(&mut self, database: &Queries) {
        let is_queued = self.jobs.iter().skip(1).any(|job| job.ticket.is_none() && job.ask == ControlAsk::Load);
        if self.interval.is_some() && !is_queued {
            self.enqueue(None, ControlAsk::Load, database);
        }
    }

    /// Queues a read of the features, unless the role is busy with switches and grants, which bring them too.
    pub(super) fn reload_features(&mut self, database: &Queries) {
        if self.jobs.is_empty() {
            let ask = if self.control.leaving.is_empty() { ControlAsk::LoadFeatures } else { ControlAsk::Load };
            self.enqueue(None, ask, database);
        }
    }

    /// Takes all switches and grants, and whether the running job has changed any.
    fn confirm(&mut self, mut control: Control, changed: bool, port: &Port<StoreProtocol>) -> StoreAnswer {
        let ControlJob { ask, announced, .. } = &self.jobs[0];
        // An outdated value would be passed on, and undo the switch at every broker. The reload that follows decides.
        for &(switch, on) in announced.iter().filter(|(it, _)| !matches!(ask, ControlAsk::Set(own, _) if own == it)) {
            control.set(switch, on);
        }
        self.confirmed = Some(switches(&control));
        self.has_other_news |= matches!(ask, ControlAsk::Set(switch, _)
            if !matches!(switch, Switch::PushMaintenance | Switch::PopMaintenance));
        self.update(control, port);
        self.answer(changed)
    }

    /// Ends the running job and starts the next one.
    fn finish(&mut self, answer: Result<StoreAnswer, StoreFailure>, database: &Queries, port: &Port<StoreProtocol>) {
        let ControlJob { ticket, .. } = self.jobs.pop_front().expect("an outcome has a job");
        // No request waits for a reload. If it fails, the next one is due as usual.
        if let Some(ticket) = ticket {
            port.answer(ticket, answer.unwrap_or_else(|failure| StoreAnswer::Unavailable(failure.into_reason())));
        }
        match self.jobs.front() {
            Some(next) => start(next.ask.clone(), database),
            None => self.due = self.due.or_else(|| self.interval.map(|interval| Instant::now() + interval)),
        }
    }

    /// Fails all requests that have waited since `since` or longer. The running job may still succeed; the others are
    /// dropped.
    pub(super) fn expire_requests(&mut self, since: Instant, port: &Port<StoreProtocol>) {
        let mut index = 0;
        self.jobs.retain_mut(|job| {
            let is_first = std::mem::replace(&mut index, 1) == 0;
            if job.since > since || job.ticket.is_none() {
                return true;
            }
            port.answer(job.ticket.take().expect("checked above"), StoreAnswer::Unavailable(TIMED_OUT.into()));
            is_first
        });
    }

    /// When the oldest waiting request was made.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.jobs.iter().filter(|job| job.ticket.is_some()).map(|job| job.since).min()
    }

    fn enqueue(&mut self, ticket: Option<Ticket>, ask: ControlAsk, database: &Queries) {
        if ask != ControlAsk::LoadFeatures {
            self.due = None;
        }
        if self.jobs.is_empty() {
            start(ask.clone(), database);
        }
        self.jobs.push_back(ControlJob { ticket, ask, since: Instant::now(), announced: Vec::new() });
    }

    /// Replaces the switches and grants. If anything changed, this raises the version and answers those who watch it.
    fn update(&mut self, control: Control, port: &Port<StoreProtocol>) {
        if self.version > 0 && *self.control == control {
            return;
        }
        self.control = Arc::new(control);
        self.version += 1;
        self.answer_applied(false, port);
        for watcher in std::mem::take(&mut self.watchers) {
            port.answer(watcher, self.answer(false));
        }
    }

    fn answer(&self, changed: bool) -> StoreAnswer {
        StoreAnswer::Control { control: Arc::clone(&self.control), version: self.version, changed }
    }
}

fn start(ask: ControlAsk, database: &Queries) {
    match ask {
        ControlAsk::Load => database.ask(LoadControl, |Role { control, database, port, .. }, loaded| {
            let answer = loaded.map(|loaded| control.confirm(loaded, false, port));
            control.finish(answer, database, port);
        }),
        ControlAsk::LoadFeatures => database.ask(LoadFeatures, |Role { control, database, port, .. }, loaded| {
            if let Some(&features) = loaded.iter().find(|features| **features != control.control.features) {
                let leaving = control.control.leaving & features;
                control.update(Control { features, leaving, ..Control::clone(&control.control) }, port);
            }
            control.finish(loaded.map(|_| control.answer(false)), database, port);
        }),
        ask => database.ask(ChangeControl { ask }, |Role { control, database, port, .. }, result| {
            let answer = result
                .inspect_err(|failure| tracing::error!("change of a switch, grant or feature not stored: {failure}"))
                .map(|done| {
                    done.map_or_else(StoreAnswer::OlderBrokers, |(all, changed)| control.confirm(all, changed, port))
                });
            control.finish(answer, database, port);
        }),
    }
}

fn switches(control: &Control) -> (bool, bool) {
    (control.push_maintenance, control.pop_maintenance)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use queen_contracts::store::StoreAsk;
    use queen_fabric::port::{Incoming, MeshOptions, mesh};
    use queen_runtime::{Executor, ExecutorOptions, spawn_local};

    use super::*;

    /// Polls a port until the executor ends, so that requests are sent and answers received.
    fn pump(port: &Port<StoreProtocol>) {
        let port = port.clone();
        spawn_local(async move {
            loop {
                poll_fn(|cx| port.poll_incoming(cx)).await;
            }
        })
        .detach();
    }

    #[test]
    fn data_shards_are_answered_once_all_have_applied_a_version() {
        let mut ports = mesh::<StoreProtocol>(3, MeshOptions::default());
        let store = ports.pop().expect("three ports");
        let executor = Executor::spawn("taken", ExecutorOptions::default(), move || async move {
            let (port, mut control) = (store.open(), ControlState::new(Some(Control::default()), None));
            let shards: Vec<_> = ports.into_iter().map(|port| port.open()).collect();
            shards.iter().for_each(pump);
            let mut asked = Vec::new();
            for version in [1, 0, 1] {
                let shard = &shards[asked.len() / 2];
                asked.push(shard.ask_parked(2, StoreAsk::ControlApplied { version }));
                let Incoming::Ask { ticket, .. } = poll_fn(|cx| port.poll_incoming(cx)).await else {
                    panic!("not a request")
                };
                control.applied(ticket, version, &port);
                assert_eq!(control.applied.len(), [1, 1, 0][asked.len() - 1], "an old version counts for nothing");
            }
            pump(&port);
            let mut everywhere = Vec::new();
            for asked in asked {
                let StoreAnswer::ControlApplied { everywhere: it } = asked.await.answer else {
                    panic!("another answer")
                };
                everywhere.push(it);
            }
            assert_eq!(everywhere, [true, false, true]);
        });
        executor.expect("an executor").join().expect("the test passes");
    }
}
