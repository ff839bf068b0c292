//! The requests of another broker at their home. They go to the store role as they are: that broker has checked rights and quotas.
//!
//! A first broker confirms each lease before its client gets it, and is never silent for long while it has requests here. If it
//! is, its pops stop waiting and its unconfirmed leases end, so that its hang holds up nobody else's jobs.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    future::{Future, poll_fn},
    pin::Pin,
    rc::Rc,
    time::Duration,
};

use queen_contracts::store::{StoreAnswer, StoreAsk};
use queen_coop as coop;
use queen_model::{
    homes::{HomeAnswer, HomeAsk},
    request::{Answer, Request},
};
use queen_runtime::{self as rt, Notify};

use crate::{
    peers::Peers,
    shard::{
        claim::{DeliveryClaim, RemoteClaim},
        store::LeasedMessages,
    },
};

/// A first broker may be silent for 200 to 250 ms. They pass in steps, so that a pause of this broker does not use them up.
const SILENCE_STEP: Duration = Duration::from_millis(50);
const SILENCE_STEPS: u8 = 5;

/// Those of one link, by their numbers.
pub(in crate::peers) struct ForwardedRequests {
    peers: Rc<Peers>,
    /// Tells the first broker from others.
    pub(in crate::peers) origin: Cell<u64>,
    wait_ends: RefCell<HashMap<u32, Rc<Notify>>>,
    unconfirmed: RefCell<HashMap<u32, LeasedMessages>>,
    /// The checks since the last frame.
    silent_steps: Cell<u8>,
    pop_came: Notify,
}

/// The lease in the answer to a request.
struct LeaseClaim(Rc<ForwardedRequests>, u32);

impl RemoteClaim for LeaseClaim {
    fn confirm(self: Box<Self>) {
        self.0.unconfirmed.borrow_mut().remove(&self.1);
    }

    fn requeue(self: Box<Self>) {
        self.0.cancel(self.1);
    }
}

impl ForwardedRequests {
    pub(in crate::peers) fn new(peers: &Rc<Peers>) -> Rc<Self> {
        let (origin, wait_ends, unconfirmed, silent_steps, pop_came) = Default::default();
        Rc::new(Self { peers: Rc::clone(peers), origin, wait_ends, unconfirmed, silent_steps, pop_came })
    }

    /// Takes a request. The future has the bytes of its answer, and the claim on its lease if it has one.
    pub(in crate::peers) fn serve<F: Fn() -> bool>(
        self: &Rc<Self>,
        id: u32,
        bytes: Vec<u8>,
        is_link_full: F,
    ) -> impl Future<Output = (Vec<u8>, Option<DeliveryClaim>)> + use<F> {
        let (requests, end) = (Rc::clone(self), Rc::clone(self.wait_ends.borrow_mut().entry(id).or_default()));
        async move {
            let answer = requests.ask(bytes, &end).await;
            requests.wait_ends.borrow_mut().remove(&id);
            let (answer, _room) = match answer {
                Some(StoreAnswer::Pulse(Some(pulse))) => return (HomeAnswer::Pulse(*pulse).write(), None),
                Some(StoreAnswer::Log(answer, room)) => (*answer, room),
                _ => return (HomeAnswer::Declined.write(), None),
            };
            let (size, leased) = match &answer {
                Answer::Popped(popped) => (popped.response_bytes(), LeasedMessages::of(popped)),
                _ => (0, None),
            };
            let claim = leased.map(|leased| {
                requests.unconfirmed.borrow_mut().insert(id, leased);
                DeliveryClaim::Elsewhere(Box::new(LeaseClaim(Rc::clone(&requests), id)))
            });
            let bytes = rt::sliced(size / coop::UNIT_BYTES, || HomeAnswer::Served(answer).write()).await;
            while is_link_full() {
                rt::sleep(Duration::from_millis(1)).await;
            }
            (bytes, claim)
        }
    }

    async fn ask(&self, bytes: Vec<u8>, ends_wait: &Notify) -> Option<StoreAnswer> {
        let (ask, waits) = match rt::sliced(bytes.len() / coop::UNIT_BYTES, move || HomeAsk::read(&bytes)).await? {
            _ if self.peers.node.is_stopping() => return None,
            HomeAsk::Pulse => (StoreAsk::Pulse, true),
            HomeAsk::Serve(request, terms) => {
                let waits = if let Request::Pop(pop) = &request {
                    self.pop_came.notify();
                    pop.wait_ms > 0
                } else {
                    false
                };
                (StoreAsk::Homed(Box::new((request, terms, self.origin.get()))), waits)
            }
        };
        let mut asked = self.peers.store.ask_admitted(ask, waits).ok()?;
        let answered = poll_fn(|cx| {
            if ends_wait.poll_wait(cx).is_ready() {
                asked.cancel();
            }
            Pin::new(&mut asked).poll(cx)
        });
        Some(answered.await.answer)
    }

    pub(in crate::peers) fn note_frame(&self) {
        self.silent_steps.set(0);
    }

    /// Has a pop answered now.
    pub(in crate::peers) fn end_wait(&self, id: u32) {
        self.wait_ends.borrow().get(&id).into_iter().for_each(|end| end.notify());
    }

    /// Forgets a request whose answer nobody reads.
    pub(in crate::peers) fn cancel(&self, id: u32) {
        self.wait_ends.borrow_mut().remove(&id);
        self.unconfirmed.borrow_mut().remove(&id).into_iter().for_each(|leased| self.peers.store.requeue(leased));
    }

    pub(in crate::peers) fn requeue_unconfirmed(&self) {
        self.unconfirmed.take().into_values().for_each(|leased| self.peers.store.requeue(leased));
    }

    /// Watches for the first broker's silence, for as long as the link is up. A link that is full is not read.
    pub(in crate::peers) async fn watch(&self, is_link_full: impl Fn() -> bool) -> ! {
        loop {
            self.pop_came.wait().await;
            while !self.wait_ends.borrow().is_empty() || !self.unconfirmed.borrow().is_empty() {
                rt::sleep(SILENCE_STEP).await;
                self.silent_steps.update(|steps| steps.saturating_add((!is_link_full()).into()));
                if self.silent_steps.get() >= SILENCE_STEPS {
                    self.wait_ends.borrow().values().for_each(|end| end.notify());
                    self.requeue_unconfirmed();
                }
            }
        }
    }
}
