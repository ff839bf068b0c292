//! Finds the primary among all addresses of all hosts.
//!
//! The address where it was found last gets a head start, so normally no other is dialled. After that all are tried at
//! the same time, and one that is silent holds up no other. Those that have failed are tried again for as long as one
//! is silent, since a standby may be promoted meanwhile. The search ends when each has failed once.

use std::{
    cell::Cell,
    net::SocketAddr,
    rc::Rc,
    time::{Duration, Instant},
};

use futures_util::{FutureExt, StreamExt, future::LocalBoxFuture, stream::FuturesUnordered};
use queen_runtime::{self as rt, timeout};

use super::{
    access::{Access, Candidate, Purpose},
    dial::{Address, ConnectError},
    primary::Relation,
    session::Session,
};

const LOG_TARGET: &str = "queen_store::postgres::search";

/// How long an address is ahead of the others: the primary's of all others, and each of a host of its next one. Also how
/// long a server that may not be the only writable one waits for the other hosts.
const HEAD_START: Duration = Duration::from_millis(250);
/// The pause before an address that has failed is tried again.
const RETRY_AFTER: Duration = Duration::from_millis(400);
/// The pause before a silent address gets another attempt beside the first. A proxy there may lead elsewhere by then.
const REDIAL_AFTER: Duration = Duration::from_secs(1);
/// The most attempts at one address at a time.
const ATTEMPTS_MAX: u32 = 6;
/// How often these times are checked.
const TICK: Duration = Duration::from_millis(50);

/// Which server a search takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// Any that can write, except one that the primary has replaced.
    Primary,
    /// Only one that has replaced the primary.
    Successor,
}

/// Opens a connection to the wanted server, which is the primary from then on.
///
/// # Errors
/// The errors of all addresses, with the first SQLSTATE.
pub(crate) async fn find(access: &Access, purpose: Purpose, wanted: Wanted) -> Result<Rc<Session>, ConnectError> {
    loop {
        let Some(found) = Search::new(access, purpose, wanted).run().await else { continue };
        let candidate = found?;
        if access.primary.location().is_some() && access.primary.relation_of(candidate.identity) != Relation::Same {
            tracing::info!(
                target: LOG_TARGET,
                "the primary of PostgreSQL is at {} now", access.config.hosts[candidate.address.host]
            );
        }
        return Ok(access.primary.adopt(candidate));
    }
}

struct Search<'a> {
    access: &'a Access,
    purpose: Purpose,
    wanted: Wanted,
    steps: FuturesUnordered<LocalBoxFuture<'a, Step>>,
    targets: Vec<Target>,
    /// When all hosts are resolved; `None` once that has begun.
    widen_at: Option<Instant>,
    /// The number of hosts that are being resolved.
    resolving: usize,
    /// Why hosts have no address.
    unresolved: Vec<(usize, ConnectError)>,
    /// The best server so far, and when the first one was found.
    best: Option<(Candidate, Instant)>,
    redialling: Option<Claim<'a>>,
}

enum Step {
    Resolved(usize, Result<Vec<Address>, ConnectError>),
    /// With the index of the target.
    Opened(usize, Result<Candidate, ConnectError>),
}

/// An address and how it has fared.
struct Target {
    address: Address,
    /// The number of attempts under way.
    attempts: u32,
    next_at: Instant,
    /// The result of the last attempt that has ended.
    outcome: Option<Result<(), ConnectError>>,
    /// Whether the server has sent anything to the newest attempt.
    has_answered: Rc<Cell<bool>>,
}

impl Target {
    fn new(address: Address, next_at: Instant) -> Self {
        Self { address, attempts: 0, next_at, outcome: None, has_answered: Rc::default() }
    }
}

/// Keeps a flag set.
struct Claim<'a>(&'a Cell<bool>);

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

impl<'a> Search<'a> {
    fn new(access: &'a Access, purpose: Purpose, wanted: Wanted) -> Self {
        let now = Instant::now();
        let known = access.primary.location().filter(|_| wanted == Wanted::Primary);
        Self {
            access,
            purpose,
            wanted,
            steps: FuturesUnordered::new(),
            targets: known.iter().map(|&(address, _)| Target::new(address, now)).collect(),
            widen_at: Some(if known.is_some() { now + HEAD_START } else { now }),
            resolving: 0,
            unresolved: Vec::new(),
            best: None,
            redialling: None,
        }
    }

    /// `None` if another search has found another server meanwhile. What this one has learnt is out of date then.
    async fn run(mut self) -> Option<Result<Candidate, ConnectError>> {
        let primary = &self.access.primary;
        let identity = || primary.location().map(|(_, identity)| identity);
        let before = identity();
        loop {
            self.start_due(Instant::now());
            let step = match self.steps.is_empty() {
                true => rt::sleep(TICK).map(|()| None).await,
                false => timeout(TICK, self.steps.next()).await.flatten(),
            };
            if identity() != before {
                return None;
            }
            match step {
                Some(Step::Resolved(host, addresses)) => self.resolved(host, addresses),
                Some(Step::Opened(target, opened)) => {
                    if let Some(result) = self.opened(target, opened) {
                        return Some(result);
                    }
                }
                None => {}
            }
            if self.is_decided(Instant::now()) {
                return Some(self.best.take().map(|(best, _)| best).ok_or_else(|| self.failure()));
            }
        }
    }

    fn start_due(&mut self, now: Instant) {
        let (access, purpose) = (self.access, self.purpose);
        if self.widen_at.take_if(|at| *at <= now).is_some() {
            self.resolving = access.config.hosts.len();
            let resolve = |host| resolve(access, host).map(move |found| Step::Resolved(host, found)).boxed_local();
            self.steps.extend((0..self.resolving).map(resolve));
        }
        for (at, target) in self.targets.iter_mut().enumerate() {
            if target.next_at > now || target.attempts == ATTEMPTS_MAX || matches!(target.outcome, Some(Ok(()))) {
                continue;
            }
            // A server that is merely slow would get slower with more attempts.
            if target.attempts > 0 && target.has_answered.get() {
                continue;
            }
            if target.attempts > 0 && self.redialling.is_none() {
                if access.primary.is_redialling.replace(true) {
                    continue;
                }
                self.redialling = Some(Claim(&access.primary.is_redialling));
            }
            target.has_answered = Rc::default();
            (target.attempts, target.next_at) = (target.attempts + 1, now + REDIAL_AFTER);
            self.steps.push(
                access
                    .open(target.address, purpose, Rc::clone(&target.has_answered))
                    .map(move |opened| Step::Opened(at, opened))
                    .boxed_local(),
            );
        }
    }

    fn resolved(&mut self, host: usize, addresses: Result<Vec<Address>, ConnectError>) {
        self.resolving -= 1;
        let mut next_at = Instant::now();
        for address in addresses.map_err(|error| self.unresolved.push((host, error))).unwrap_or_default() {
            if self.targets.iter().all(|target| target.address != address) {
                self.targets.push(Target::new(address, next_at));
                next_at += HEAD_START;
            }
        }
    }

    /// Notes the result of an attempt. Returns that of the search if no other host can change it.
    fn opened(
        &mut self,
        at: usize,
        opened: Result<Candidate, ConnectError>,
    ) -> Option<Result<Candidate, ConnectError>> {
        let (primary, now) = (&self.access.primary, Instant::now());
        let opened = opened.and_then(|candidate| match (primary.relation_of(candidate.identity), self.wanted) {
            (Relation::Predecessor, _) => Err(ConnectError::new(
                "the server is a former primary, on an older timeline; to use it anyway, restart the broker",
            )),
            (Relation::Successor, _) | (_, Wanted::Primary) => Ok(candidate),
            (_, Wanted::Successor) => Err(ConnectError::new("the server has not replaced the primary")),
        });
        let target = &mut self.targets[at];
        (target.attempts, target.next_at) = (target.attempts - 1, now + RETRY_AFTER);
        let address = target.address;
        match opened {
            Ok(candidate)
                if matches!(primary.relation_of(candidate.identity), Relation::Same | Relation::Successor) =>
            {
                return Some(Ok(candidate));
            }
            Ok(candidate) => {
                target.outcome = Some(Ok(()));
                let is_better = |best: &Candidate| match candidate.identity.relation_to(best.identity) {
                    Relation::Successor => true,
                    Relation::Predecessor => false,
                    _ => address.host < best.address.host,
                };
                self.best = Some(match self.best.take() {
                    Some((best, since)) if is_better(&best) => (candidate, since),
                    best => best.unwrap_or((candidate, now)),
                });
            }
            Err(error) if error.is_connection_limit() && primary.location().is_some_and(|(own, _)| own == address) => {
                return Some(Err(error));
            }
            Err(error) => {
                target.outcome = Some(Err(error));
                // The host's next address need not wait any longer.
                let mut others = self.targets.iter_mut().filter(|other| other.address.host == address.host);
                if let Some(next) = others.find(|other| other.attempts == 0 && other.outcome.is_none()) {
                    next.next_at = now;
                }
            }
        }
        self.widen_at = self.widen_at.map(|_| now);
        None
    }

    fn is_decided(&self, now: Instant) -> bool {
        let best_host = self.best.as_ref().map(|(best, _)| best.address.host);
        let is_open = |target: &Target| target.outcome.is_none() && Some(target.address.host) != best_host;
        let have_all_answered = self.widen_at.is_none() && self.resolving == 0 && !self.targets.iter().any(is_open);
        // Another database is no replacement for a primary that is only slow.
        let has_waited = self.best.as_ref().is_some_and(|(best, since)| {
            *since + HEAD_START <= now && self.access.primary.relation_of(best.identity) != Relation::Unrelated
        });
        have_all_answered || has_waited
    }

    fn failure(&self) -> ConnectError {
        let failed = self
            .targets
            .iter()
            .filter_map(|target| Some((target.address.host, target.outcome.as_ref()?.as_ref().err()?)));
        let errors: Vec<_> = failed.chain(self.unresolved.iter().map(|(host, error)| (*host, error))).collect();
        let hosts = &self.access.config.hosts;
        let reason = |(host, error): &(usize, &ConnectError)| format!("{}: {}", hosts[*host], error.reason);
        let mut reasons: Vec<_> = errors.iter().map(reason).collect();
        reasons.dedup();
        ConnectError {
            reason: reasons.join("; ").into(),
            code: errors.iter().find_map(|(_, error)| error.code.clone()),
        }
    }
}

/// The addresses of the host at an index.
async fn resolve(access: &Access, index: usize) -> Result<Vec<Address>, ConnectError> {
    let host = &access.config.hosts[index];
    let sockets = match host.address {
        _ if host.is_local() => return Ok(vec![Address { host: index, socket: None }]),
        Some(address) => vec![SocketAddr::new(address, host.port)],
        None => timeout(access.config.connect_timeout, rt::resolve(&host.name, host.port))
            .await
            .ok_or_else(|| ConnectError::new("its name was not resolved in time"))??,
    };
    Ok(sockets.into_iter().map(|socket| Address { host: index, socket: Some(socket) }).collect())
}
