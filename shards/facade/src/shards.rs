//! Hands work to the executor that owns its state, over lanes.
//!
//! A request is a closure, and its answer is the output of the future that the closure returns. Each takes a credit, so
//! the lanes are bounded, and nothing ever waits for room in them.

use std::{
    any::Any,
    cell::RefCell,
    collections::HashMap,
    future::poll_fn,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::{Either, LocalBoxFuture};
use queen_fabric::{
    ShardId,
    port::{Incoming, MeshOptions, Port, PortInit, Protocol, Ticket, mesh},
};
use queen_listener::{
    kafka::storage::{Cause, Refusal},
    net::requests::RequestBudget,
};
use queen_runtime::{self as rt, Task};

use crate::{Backend, Facade, host::FacadeKafka};

/// The maximum number of unanswered requests from one executor to another.
const CREDITS: u32 = 65_536;

/// The output of any work.
type Output = Box<dyn Any + Send>;

/// The messages between the executors.
pub(crate) struct Handover;

impl Protocol for Handover {
    type Ask = Box<dyn FnOnce(&Rc<FacadeKafka>) -> LocalBoxFuture<'static, Output> + Send>;
    type Tell = ();
    /// `None` for work that was cancelled. Nobody reads that.
    type Answer = Option<Output>;
}

/// One executor among those of the process.
pub(crate) struct Shards {
    facade: Arc<Facade>,
    lanes: Port<Handover>,
    requests: Rc<RequestBudget>,
    /// The tasks that do the work of other executors.
    serving: RefCell<HashMap<Ticket, Task<()>>>,
}

impl Shards {
    /// The lanes between `count` executors, in the order of their ids.
    pub(crate) fn lanes(count: usize) -> Vec<PortInit<Handover>> {
        mesh(count, MeshOptions { credits: CREDITS })
    }

    pub(crate) fn new(facade: Arc<Facade>, lanes: Port<Handover>) -> Self {
        let requests = RequestBudget::new(&facade.buffered, lanes.shards());
        Self { facade, lanes, requests, serving: RefCell::default() }
    }

    /// What the executors share.
    pub(crate) fn facade(&self) -> &Facade {
        &self.facade
    }

    /// This executor's number, from 0.
    pub(crate) fn id(&self) -> ShardId {
        self.lanes.id()
    }

    /// The number of executors.
    pub(crate) fn count(&self) -> usize {
        self.lanes.shards()
    }

    /// Milliseconds since the process started.
    pub(crate) fn now_ms(&self) -> u64 {
        self.facade.boot.elapsed().as_millis() as u64
    }

    /// The instant at which [`now_ms`](Self::now_ms) reads `at_ms`.
    pub(crate) fn instant(&self, at_ms: u64) -> Instant {
        self.facade.boot + Duration::from_millis(at_ms)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.facade.is_stopping()
    }

    /// This executor's part of the budget for requests, and for what is made from them.
    pub(crate) fn requests(&self) -> &Rc<RequestBudget> {
        &self.requests
    }

    /// Sends `work` to an executor, at once. Dropping the future drops the work's future there.
    pub(crate) fn hand_over<W, F, T>(
        &self,
        shard: ShardId,
        work: W,
    ) -> impl Future<Output = Result<T, Refusal>> + use<W, F, T>
    where
        W: FnOnce(&Rc<FacadeKafka>) -> F + Send + 'static,
        F: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        let ask: <Handover as Protocol>::Ask = Box::new(move |kafka| {
            let work = work(kafka);
            Box::pin(async move { Box::new(work.await) as Output })
        });
        let asked = self.lanes.ask(shard, ask);
        async move {
            let asked = asked.map_err(|_| overloaded())?;
            let output = asked.await.answer.and_then(|output| output.downcast().ok());
            Ok(*output.expect("work that is awaited is answered with its output"))
        }
    }

    /// Answers a request of another executor, unless that is done already, and ends its task.
    fn answer(&self, ticket: Ticket, output: Option<Output>) {
        let task = self.serving.borrow_mut().remove(&ticket);
        if task.is_some() {
            self.lanes.answer(ticket, output);
        }
    }
}

fn overloaded() -> Refusal {
    Refusal::new(Cause::Unreached, "the facade has too much to do")
}

impl Backend {
    /// Calls `work` on the executor `shard`, and runs the future that it returns there, as a task.
    ///
    /// The closure is handed over at once, and called at once if `shard` is this executor. Closures from one executor
    /// to another are called in the order of these calls. Dropping the returned future drops the work's future, perhaps
    /// before its first poll: the closure has to spawn what must go on.
    ///
    /// A refusal means that too much work waits for that executor. The closure has not been called then.
    pub(crate) fn on_shard<W, F, T>(
        self: &Rc<Self>,
        shard: ShardId,
        work: W,
    ) -> impl Future<Output = Result<T, Refusal>> + use<W, F, T>
    where
        W: FnOnce(Rc<Self>) -> F + Send + 'static,
        F: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        if shard == self.shards.id() {
            let task = rt::spawn_local(work(Rc::clone(self)));
            Either::Left(async move { Ok(task.await) })
        } else {
            Either::Right(self.shards.hand_over(shard, move |kafka| work(Rc::clone(kafka.host().backend()))))
        }
    }
}

/// Does the work of the other executors, and sends this one's, for as long as it runs.
pub(crate) async fn serve(kafka: Rc<FacadeKafka>) {
    let shards = &kafka.host().backend().shards;
    loop {
        match poll_fn(|cx| shards.lanes.poll_incoming(cx)).await {
            Incoming::Ask { ticket, ask } => {
                let (work, backend) = (ask(&kafka), Rc::clone(kafka.host().backend()));
                let task = rt::spawn_local(async move { backend.shards.answer(ticket, Some(work.await)) });
                shards.serving.borrow_mut().insert(ticket, task);
            }
            Incoming::Cancel { ticket } => shards.answer(ticket, None),
            Incoming::Tell { .. } | Incoming::Orphan { .. } => {}
        }
    }
}
