//! What a broker with users has said about the rights of the credentials that are in use on an executor.
//!
//! A verdict holds for a second. The connections of a credential share its verdicts, and have one question on its way
//! at a time; what they need meanwhile goes into the next one.
//!
//! While Queen is away the last verdicts hold, so that groups keep their members. That lets no record in or out: Queen
//! checks each call itself. Without a verdict, a client has to try again.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    mem,
    rc::{Rc, Weak},
    time::Duration,
};

use futures_channel::oneshot::{self, Receiver, Sender};
use futures_util::future::LocalBoxFuture;
use queen_auth::{Access, Operation, Resource, Roles};
use queen_coop as coop;
use queen_listener::kafka::{
    Authority, Verdicts,
    storage::{Cause, Credential, Refusal},
};
use queen_runtime as rt;

use super::{
    report::{self, Checked, Named, Verdict},
    users,
};
use crate::Backend;

/// How long a verdict holds from the moment that it was asked for, and how long the answer that there are no rules.
const VERDICT_MS: u64 = 1_000;
const NO_RULES_MS: u64 = 10_000;

/// The verdicts of a list are renewed at this age. Its handler asks about each again, and would renew them one by one.
const LISTED_MS: u64 = VERDICT_MS / 2;

/// When a call has taken this long, old verdicts are used without waiting for it.
const PATIENCE_MS: u64 = 1_000;

/// How long a verdict is kept after its last use, which is longer than any fetch waits, and how often that is checked.
const KEPT_MS: u64 = 60_000;
const SWEEP_MS: u64 = 10_000;

/// The memory for all verdicts of the process, what a credential gets even when that is used up, and what each takes.
const BYTES_MAX: usize = 256 << 20;
const ASSURED_BYTES: usize = 64 * 1024;
const ENTRY_BYTES: usize = 64;

/// The credentials that are in use on an executor.
#[derive(Default)]
pub(super) struct Rights {
    known: RefCell<HashMap<Credential, Weak<Known>>>,
    /// Resources are told apart by their hashes. Clients cannot aim at a collision: the key is random.
    hasher: RandomState,
    bytes: Cell<usize>,
}

/// What decides about a credential.
#[derive(Clone, Default)]
enum Standing {
    #[default]
    Unknown,
    /// Queen alone, call by call.
    NoRules,
    Ruled(Roles),
    Refused(Refusal),
}

struct Entry {
    verdict: Verdict,
    asked_ms: u64,
    used_ms: u64,
}

/// The next question.
#[derive(Default)]
struct Next {
    resources: HashMap<u64, Named>,
    bytes: usize,
    askers: Vec<Sender<Result<(), Refusal>>>,
}

/// The verdicts for one credential. They last as long as one of its connections.
struct Known {
    backend: Rc<Backend>,
    credential: Credential,
    standing: RefCell<Standing>,
    standing_until_ms: Cell<u64>,
    may_write_some_topic: Cell<bool>,
    entries: RefCell<HashMap<u64, Entry>>,
    swept_ms: Cell<u64>,
    next: RefCell<Next>,
    /// When the call that is on its way has begun.
    asking_since_ms: Cell<Option<u64>>,
    /// Its part of [`Rights::bytes`].
    counted_bytes: Cell<usize>,
}

/// The verdicts as one connection sees them.
struct Connection {
    known: Rc<Known>,
    /// Whether no rules applied when it last asked. It has then learned nothing, whatever the others find out later.
    has_no_rules: Cell<bool>,
}

/// Who decides about a new connection.
pub(crate) fn authority(backend: &Rc<Backend>, credential: &Credential) -> Authority {
    let has_no_rules = Cell::new(!backend.has_users());
    Authority::Broker(Rc::new(Connection { known: Known::of(backend, credential), has_no_rules }))
}

/// Whether rules decide about a credential.
///
/// # Errors
/// [`Cause::Forbidden`] if it may do nothing any more.
pub(crate) async fn is_ruled(backend: &Rc<Backend>, credential: &Credential) -> Result<bool, Refusal> {
    if !users::are_possible(backend, credential).await {
        return Ok(false);
    }
    let known = Known::of(backend, credential);
    Box::pin(known.learn(&[])).await
}

/// The first of these topics that a credential may not write. Without rules there is none.
pub(crate) async fn first_unwritable<'t>(
    backend: &Rc<Backend>,
    credential: &Credential,
    topics: impl Iterator<Item = &'t str>,
) -> Result<Option<Resource<'t>>, Refusal> {
    let (known, topics) = (Known::of(backend, credential), Vec::from_iter(topics.map(Resource::Topic)));
    known.learn(&topics).await?;
    Ok(topics.into_iter().find(|&topic| !known.allows(Access::ReadWrite, Operation::Write, topic)))
}

impl Verdicts for Connection {
    fn learn<'a>(&'a self, resources: &'a [Resource<'a>]) -> LocalBoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            if users::are_possible(&self.known.backend, &self.known.credential).await {
                let is_ruled = Box::pin(self.known.learn(resources)).await;
                self.has_no_rules.set(matches!(is_ruled, Ok(false)));
                is_ruled?;
            }
            Ok(())
        })
    }

    fn allows(&self, access: Access, operation: Operation, resource: Resource<'_>) -> bool {
        self.has_no_rules.get() || self.known.allows(access, operation, resource)
    }

    fn may_write_some_topic(&self) -> bool {
        self.has_no_rules.get() || self.known.may_write_some_topic.get()
    }
}

impl Known {
    fn of(backend: &Rc<Backend>, credential: &Credential) -> Rc<Self> {
        let mut all = backend.access.rights.known.borrow_mut();
        all.get(credential).and_then(Weak::upgrade).unwrap_or_else(|| {
            let known = Rc::new(Self {
                backend: Rc::clone(backend),
                credential: credential.clone(),
                standing: RefCell::default(),
                standing_until_ms: Cell::new(0),
                may_write_some_topic: Cell::new(false),
                entries: RefCell::default(),
                swept_ms: Cell::new(0),
                next: RefCell::default(),
                asking_since_ms: Cell::new(None),
                counted_bytes: Cell::new(0),
            });
            all.insert(credential.clone(), Rc::downgrade(&known));
            known
        })
    }

    fn now_ms(&self) -> u64 {
        self.backend.shards.now_ms()
    }

    fn key(&self, resource: Resource<'_>) -> u64 {
        self.backend.access.rights.hasher.hash_one(resource)
    }

    fn allows(&self, access: Access, operation: Operation, resource: Resource<'_>) -> bool {
        match *self.standing.borrow() {
            Standing::NoRules => true,
            Standing::Ruled(roles) => {
                let has_role = roles != Roles::NONE && roles.allow(access);
                self.entries.borrow().get(&self.key(resource)).is_some_and(|it| it.verdict.allows(operation, has_role))
            }
            Standing::Unknown | Standing::Refused(_) => false,
        }
    }

    fn is_ruled(&self) -> bool {
        matches!(*self.standing.borrow(), Standing::Ruled(_))
    }

    /// Has recent verdicts on these resources, if Queen answers. Returns whether rules apply.
    async fn learn(self: &Rc<Self>, resources: &[Resource<'_>]) -> Result<bool, Refusal> {
        let now_ms = self.now_ms();
        self.sweep(now_ms);
        let (mut is_recent, mut has_all) = (now_ms < self.standing_until_ms.get(), true);
        let age_max_ms = if resources.len() > 1 { LISTED_MS } else { VERDICT_MS };
        let needs_verdicts = !is_recent || self.is_ruled();
        for &resource in resources.iter().filter(|_| needs_verdicts) {
            let age_ms = self.mark_used(resource, now_ms);
            if age_ms.is_none_or(|age_ms| age_ms >= age_max_ms) {
                self.add_to_next(resource)?;
                (is_recent, has_all) = (false, has_all && age_ms.is_some());
            }
            coop::spend(1);
            rt::yield_if_spent().await;
        }
        if !is_recent {
            let has_fallback = || match *self.standing.borrow() {
                Standing::Unknown => false,
                Standing::Ruled(_) => has_all,
                Standing::NoRules | Standing::Refused(_) => true,
            };
            let mut answer = self.ask();
            let patience_ms = (self.asking_since_ms.get().unwrap_or(0) + PATIENCE_MS).saturating_sub(self.now_ms());
            let outcome = match rt::timeout(Duration::from_millis(patience_ms), &mut answer).await {
                None if !has_fallback() => Some(answer.await),
                outcome => outcome,
            };
            if let Some(outcome) = outcome.filter(|_| !has_fallback()) {
                outcome.expect("its task runs as long as the executor")?;
                self.check_complete(resources).await?;
            }
        }
        match &*self.standing.borrow() {
            Standing::Refused(refusal) => Err(refusal.clone()),
            standing => Ok(!matches!(standing, Standing::NoRules)),
        }
    }

    /// The first resources of a long list may have gone into an earlier question, and that may have failed.
    async fn check_complete(&self, resources: &[Resource<'_>]) -> Result<(), Refusal> {
        for &resource in resources {
            if self.is_ruled() && self.mark_used(resource, self.now_ms()).is_none() {
                return Err(unasked());
            }
            coop::spend(1);
            rt::yield_if_spent().await;
        }
        Ok(())
    }

    /// Returns the age of the verdict on a resource, if there is one.
    fn mark_used(&self, resource: Resource<'_>, now_ms: u64) -> Option<u64> {
        let mut entries = self.entries.borrow_mut();
        let entry = entries.get_mut(&self.key(resource))?;
        entry.used_ms = now_ms;
        Some(now_ms.saturating_sub(entry.asked_ms))
    }

    fn add_to_next(self: &Rc<Self>, resource: Resource<'_>) -> Result<(), Refusal> {
        let Backend { config, shards, access, queen, .. } = &*self.backend;
        if self.counted_bytes.get() > ASSURED_BYTES
            && access.rights.bytes.get() > config.kafka.within_limit(BYTES_MAX) / shards.count()
        {
            let message = "clients name more topics and groups than the facade has memory to check their rights for";
            queen.warn(message, "those that name many have to try again");
            // What is known by then need not be asked for again.
            self.start();
            return Err(Refusal::new(Cause::Unreached, message));
        }
        let named = Named { resource_type: resource.resource_type(), name: resource.name().into() };
        let (mut next, bytes) = (self.next.borrow_mut(), ENTRY_BYTES + named.name.len());
        if next.resources.insert(self.key(resource), named).is_none() {
            next.bytes += bytes;
        }
        drop(next);
        self.count();
        Ok(())
    }

    /// Has the next question asked, as soon as none is on its way.
    fn ask(self: &Rc<Self>) -> Receiver<Result<(), Refusal>> {
        let (asker, answer) = oneshot::channel();
        let askers = &mut self.next.borrow_mut().askers;
        if askers.len() == askers.capacity() {
            askers.retain(|asker| !asker.is_canceled());
        }
        askers.push(asker);
        self.start();
        answer
    }

    fn start(self: &Rc<Self>) {
        if self.asking_since_ms.get().is_none() {
            self.asking_since_ms.set(Some(self.now_ms()));
            rt::spawn_local(Rc::clone(self).keep_asking()).detach();
        }
    }

    async fn keep_asking(self: Rc<Self>) {
        while let Next { resources, askers, .. } = self.next.take()
            && !(askers.is_empty() && resources.is_empty())
        {
            let outcome = self.renew(resources).await;
            askers.into_iter().for_each(|asker| drop(asker.send(outcome.clone())));
            self.count();
        }
        self.asking_since_ms.set(None);
    }

    /// Asks about those of the resources that the last question has not settled.
    async fn renew(&self, resources: HashMap<u64, Named>) -> Result<(), Refusal> {
        let (now_ms, mut keys, mut named) = (self.now_ms(), Vec::new(), Vec::new());
        for (key, resource) in resources {
            if self.entries.borrow().get(&key).is_none_or(|entry| entry.asked_ms + LISTED_MS <= now_ms) {
                keys.push(key);
                named.push(resource);
            }
            coop::spend(1);
            rt::yield_if_spent().await;
        }
        let (mut done, mut is_due) = (0, now_ms >= self.standing_until_ms.get());
        while mem::take(&mut is_due) || done < named.len() && self.is_ruled() {
            let (part, asked_ms) = (done..done + report::fitting(&named[done..]), self.now_ms());
            self.asking_since_ms.set(Some(asked_ms));
            let checked = report::ask(&self.backend, &self.credential, &named[part.clone()]).await;
            done = part.end;
            self.note(checked, &keys[part], asked_ms)?;
        }
        Ok(())
    }

    fn note(&self, checked: Result<Checked, Refusal>, keys: &[u64], asked_ms: u64) -> Result<(), Refusal> {
        let (standing, lasts_ms) = match checked {
            Ok(Checked::Ruled(report)) => {
                let entries = report.resources.iter().map(|&verdict| Entry { verdict, asked_ms, used_ms: asked_ms });
                self.entries.borrow_mut().extend(keys.iter().copied().zip(entries));
                self.may_write_some_topic.update(|last| report.may_write_some_topic.unwrap_or(last));
                (Standing::Ruled(report.roles), VERDICT_MS)
            }
            // A proxy that has lost its way lifts no rules.
            Ok(Checked::NoRoute) if self.is_ruled() => return Err(unasked()),
            Ok(Checked::NoRoute | Checked::NoUsers) => (Standing::NoRules, NO_RULES_MS),
            Err(refusal) if refusal.cause == Cause::Forbidden => (Standing::Refused(refusal), VERDICT_MS),
            // The request of the client has not got anywhere.
            Err(refusal) if refusal.may_have_written() => return Err(Refusal { cause: Cause::Unreached, ..refusal }),
            Err(refusal) => return Err(refusal),
        };
        self.standing.replace(standing);
        self.standing_until_ms.set(asked_ms + lasts_ms);
        if !self.is_ruled() {
            self.entries.take();
            self.may_write_some_topic.set(false);
        }
        Ok(())
    }

    fn sweep(&self, now_ms: u64) {
        if now_ms >= self.swept_ms.get() + SWEEP_MS {
            self.swept_ms.set(now_ms);
            let mut entries = self.entries.borrow_mut();
            coop::spend_bytes(entries.len() * ENTRY_BYTES);
            entries.retain(|_, entry| now_ms < entry.used_ms + KEPT_MS);
            entries.shrink_to_fit();
            drop(entries);
            self.count();
        }
    }

    /// Updates the executor's total.
    fn count(&self) {
        let bytes = self.entries.borrow().len() * ENTRY_BYTES + self.next.borrow().bytes;
        self.backend.access.rights.bytes.update(|total| total + bytes - self.counted_bytes.replace(bytes));
    }
}

fn unasked() -> Refusal {
    Refusal::new(Cause::Unreached, "Queen cannot be asked for the client's rights; try again")
}

impl Drop for Known {
    fn drop(&mut self) {
        let rights = &self.backend.access.rights;
        rights.bytes.update(|total| total - self.counted_bytes.get());
        rights.known.borrow_mut().remove(&self.credential);
    }
}
