//! What a connection remembers of its client between requests: its open calls, its name as a holder of leases, and on a broker
//! with users its address, its certificate, and the rights on which its pending response relies.

use std::{
    cell::{Cell, OnceCell, RefCell},
    net::{IpAddr, SocketAddr},
    rc::Rc,
    sync::Arc,
};

use queen_auth::{Denial, Identity, Refusal, Subject, Users};
use queen_ephemeral::Millis;
use queen_ids::TenantId;
use queen_listener::{kafka::unix_ms, net::stream::Stream};
use queen_model::leases::{Holder, truncated_name};

use super::{exchange::Feed, guard::Guard, routes::Route};
use crate::shard::{
    Shard,
    calls::OpenCalls,
    error::{ApiError, Code},
};

/// The client of a connection.
#[derive(Default)]
pub(crate) struct Client {
    /// Without users it stays empty.
    known: OnceCell<Box<Known>>,
    pub(super) calls: KeptCalls,
    pub(super) feed: KeptFeed,
    pub(super) holder: KeptHolder,
}

/// The caller of a connection's last durable pop. Its next pop then needs no system call and no allocation.
#[derive(Default)]
pub(crate) struct KeptHolder(RefCell<Option<Arc<Holder>>>);

impl KeptHolder {
    pub(super) fn get(&self, identity: Option<&Identity>, address: &dyn Fn() -> Option<SocketAddr>) -> Arc<Holder> {
        let (user, mut kept) = (identity.and_then(|identity| identity.subject.as_deref()), self.0.borrow_mut());
        // Behind a proxy, a connection has many callers.
        kept.take_if(|holder| holder.user.as_deref() != user.map(truncated_name));
        Arc::clone(kept.get_or_insert_with(|| Holder::new("http", address(), user, None)))
    }
}

/// The queue of a connection's last call. Its next call to that queue then needs no allocation.
#[derive(Default)]
pub(crate) struct CalledQueue(RefCell<Option<Rc<str>>>);

impl CalledQueue {
    pub(super) fn set(&self, queue: &str) -> Rc<str> {
        let mut kept = self.0.borrow_mut();
        kept.take_if(|kept| **kept != *queue);
        Rc::clone(kept.get_or_insert_with(|| queue.into()))
    }
}

/// A connection's open calls, while neither a handler nor a response has them.
#[derive(Default)]
pub(crate) struct KeptCalls(RefCell<Option<Box<CallsOfCaller>>>);

/// Who has sent a request. Behind a proxy, a connection has many callers.
struct Sender {
    tenant: TenantId,
    identity: Option<Rc<Identity>>,
}

impl Sender {
    fn is(&self, tenant: TenantId, identity: Option<&Rc<Identity>>) -> bool {
        self.tenant == tenant
            && match (identity, &self.identity) {
                (Some(new), Some(old)) => new.renews(old),
                (new, old) => new.is_none() && old.is_none(),
            }
    }
}

/// Open calls, and who has made them.
pub(crate) struct CallsOfCaller {
    pub(super) open: OpenCalls,
    sender: Sender,
}

impl KeptCalls {
    /// Takes the calls of this caller. Those of another are cancelled.
    pub(super) fn take_for(
        &self,
        tenant: TenantId,
        identity: Option<&Rc<Identity>>,
        shard: &Shard,
    ) -> Box<CallsOfCaller> {
        self.take().filter(|calls| calls.sender.is(tenant, identity)).unwrap_or_else(|| {
            Box::new(CallsOfCaller {
                open: OpenCalls::new(shard),
                sender: Sender { tenant, identity: identity.cloned() },
            })
        })
    }

    pub(super) fn take(&self) -> Option<Box<CallsOfCaller>> {
        self.0.take()
    }

    pub(super) fn keep(&self, calls: Box<CallsOfCaller>) {
        self.0.replace(Some(calls));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.borrow().as_ref().is_none_or(|calls| calls.open.is_empty())
    }
}

/// A connection's [`Feed`] between one response and the next request. Nobody polls it meanwhile.
#[derive(Default)]
pub(crate) struct KeptFeed(Cell<Option<Box<FeedOfWorker>>>);

pub(crate) struct FeedOfWorker {
    pub(super) feed: Feed,
    sender: Sender,
}

impl KeptFeed {
    /// Takes the feed of this worker, or makes one.
    pub(super) fn take_for(&self, tenant: TenantId, identity: Option<&Rc<Identity>>) -> Box<FeedOfWorker> {
        self.0.take().filter(|kept| kept.sender.is(tenant, identity)).unwrap_or_else(|| {
            Box::new(FeedOfWorker { feed: Feed::default(), sender: Sender { tenant, identity: identity.cloned() } })
        })
    }

    pub(super) fn take(&self) -> Option<Box<FeedOfWorker>> {
        self.0.take()
    }

    #[inline]
    pub(super) fn update(&self, change: impl FnOnce(&mut Feed)) {
        if let Some(mut kept) = self.take() {
            change(&mut kept.feed);
            self.set(Some(kept));
        }
    }

    pub(super) fn set(&self, feed: Option<Box<FeedOfWorker>>) {
        self.0.set(feed);
    }
}

struct Known {
    host: Option<IpAddr>,
    subject: Option<Subject>,
    /// The identity of that subject, and the generation of the users that has it.
    certified: RefCell<Option<(Rc<Identity>, u64)>>,
    pending: RefCell<Option<Pending>>,
    called: CalledQueue,
}

/// A request whose response is still being made.
struct Pending {
    guard: Guard,
    /// The queue of a single call. Those of a batch are in its [`OpenCalls`].
    called: Option<Rc<str>>,
    /// The generation of the users at its last check, and the outcome of that.
    generation: u64,
    verdict: Result<bool, ApiError>,
    /// When its credential expires.
    ends_ms: Millis,
}

impl Client {
    fn known(&self, stream: &Stream) -> &Known {
        self.known.get_or_init(|| {
            let host = stream.tcp().peer_addr().ok().map(|address| address.ip());
            let (certified, pending, called) = Default::default();
            Box::new(Known { host, subject: stream.client_certificate(), certified, pending, called })
        })
    }

    /// Its IP address. One on the Unix socket has none.
    pub(super) fn host(&self, stream: &Stream) -> Option<IpAddr> {
        self.known(stream).host
    }

    /// The identity of its certificate, if it has shown one.
    pub(super) fn certified(&self, stream: &Stream, users: &Users) -> Option<Result<Rc<Identity>, Denial>> {
        let known = self.known(stream);
        let (subject, mut certified) = (known.subject.as_ref()?, known.certified.borrow_mut());
        Some(match &*certified {
            _ if subject.expires_s < unix_ms().unsigned_abs() / 1000 => Err(Refusal::Expired.into()),
            Some((identity, generation)) if *generation == users.generation() => Ok(Rc::clone(identity)),
            _ => users.of_certificate(&subject.name).map(|found| {
                let identity = Identity { expires_s: Some(subject.expires_s + 1), ..found };
                Rc::clone(&certified.insert((identity.into(), users.generation())).0)
            }),
        })
    }

    /// `None` without users.
    pub(super) fn called_queue(&self) -> Option<&CalledQueue> {
        self.known.get().map(|known| &known.called)
    }

    /// Keeps the guard of a request until its response is written. It was checked in this generation of the users.
    pub(super) fn await_response(&self, guard: Guard, route: Route, generation: u64, shard: &Shard) {
        let (Some(known), Some(principal)) = (self.known.get(), guard.principal()) else { return };
        // The wait of a JWT outlasts it, as it does without users.
        let expires_s = principal.identity().expires_s.filter(|_| principal.identity().proof.is_some());
        let ends_ms = expires_s.map_or(Millis::MAX, |expires_s| {
            shard.now_ms().saturating_add(expires_s.saturating_mul(1000).saturating_sub(unix_ms().unsigned_abs()))
        });
        let called = if route == Route::Request { known.called.0.borrow().clone() } else { None };
        known.pending.replace(Some(Pending { guard, called, generation, verdict: Ok(true), ends_ms }));
    }

    /// Until when that request may wait, unless the rules change. `None` if its wait has to end now.
    pub(super) fn may_wait_until(&self, shard: &Shard) -> Option<Millis> {
        let Some(mut pending) = self.known.get().map(|known| known.pending.borrow_mut()) else {
            return Some(Millis::MAX);
        };
        let Some(pending) = &mut *pending else { return Some(Millis::MAX) };
        pending.check(shard);
        (pending.verdict == Ok(true)).then_some(pending.ends_ms)
    }

    /// Why that request may not get what it has waited for.
    pub(super) fn refusal(&self, shard: &Shard) -> Option<ApiError> {
        let mut pending = self.known.get()?.pending.borrow_mut();
        let pending = pending.as_mut()?;
        pending.check(shard);
        pending.verdict.clone().err()
    }

    /// Checks that the sender of that request may still call a queue.
    pub(super) fn check_call(&self, queue: &str) -> Result<(), ApiError> {
        let Some(known) = self.known.get() else { return Ok(()) };
        known.pending.borrow().as_ref().map_or(Ok(()), |pending| pending.guard.check_call_again(queue))
    }

    /// Ends that request. Returns its guard, and what [`Guard::check_again`] says.
    pub(super) fn take_pending(&self, shard: &Shard) -> Option<(Guard, Result<bool, ApiError>)> {
        let mut pending = self.known.get()?.pending.take()?;
        pending.check(shard);
        Some((pending.guard, pending.verdict))
    }
}

impl Pending {
    fn check(&mut self, shard: &Shard) {
        let generation = shard.users_generation();
        if std::mem::replace(&mut self.generation, generation) != generation {
            self.verdict = match &self.called {
                Some(queue) => self.guard.check_call_again(queue).map(|()| true),
                None => self.guard.check_again(),
            };
        }
        if self.ends_ms != Millis::MAX && self.ends_ms <= shard.now_ms() {
            self.verdict = Err(ApiError::new(Code::TokenExpired, "The credential has expired during the request"));
        }
    }
}
