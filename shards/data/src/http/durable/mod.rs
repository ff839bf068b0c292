//! The handlers of the durable routes, one file per family. `dispatch` calls them.
//!
//! A handler parses the request and sends it to the store role. What the response needs from the request is kept in a
//! `Plan`. The store role answers with shared segments instead of copies, and they are rendered here, directly into the
//! response buffer.

mod ack;
mod binary;
mod changed;
mod configure;
mod delete;
mod fetch;
mod group_changes;
mod group_pause;
mod groups;
mod holders;
mod ineffective;
mod kafka_groups;
mod kafka_members;
mod keys;
mod lease;
mod letter_errors;
mod letters;
mod lock_break;
mod locks;
mod log_start;
mod messages;
mod paging;
mod pop;
mod presets;
mod push;
mod push_batches;
mod queue_ids;
mod queue_sums;
mod quota;
mod redrive;
mod render;
mod resources;
mod rights;
mod status;
mod streams;
mod timers;
mod topics;
mod traces;
mod transaction;

use std::{
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures_channel::oneshot::Receiver;
use queen_auth::Resource;
use queen_contracts::{
    queries,
    queries::{Output, Size},
    spool::SpoolOutcome,
    store::{StoreAnswer, StoreAsk, StoreProtocol},
};
use queen_fabric::{budget::PoolPermit, port::Asked};
use queen_listener::{kafka::unix_ms, net::requests::Reservation};
use queen_model::{
    browse::MessageAddress,
    id::Uuid,
    request::{Answer, Failure, PushPart, Request},
    transaction::{TransactionOutcome, TransactionRequest},
};
use queen_wire::{body::BodyError, name, target};

pub(super) use self::holders::WhoHolds;
pub(super) use self::queue_sums::SharedSums;
use self::{
    ack::AckPlan,
    configure::ConfigurePlan,
    fetch::FetchPlan,
    group_changes::GroupChangePlan,
    keys::KeysPlan,
    locks::LocksPlan,
    pop::PopPlan,
    push::PushPlan,
    push_batches::BatchesPlan,
    rights::{Viewer, hide_groups},
    timers::{TimerReadPlan, TimersPlan},
    topics::TopicPlan,
    transaction::TransactionPlan,
};
use crate::peers::HomedRequest;
use crate::{
    http::{
        call::{StoreResult, StoreWork},
        handler::{ApiError, Call, Edge, Frame, HandlerResult, ResponseBuffer, Work},
    },
    shard::{
        gate::{Admission, Charge},
        pending::{Operation, Outcome, ParkedPermit},
        store::{LeasedMessages, SharedList, is_refusal, logged, settled, shared},
    },
};

/// The error code of an entry whose queue or partition does not exist.
const UNKNOWN: &str = "UNKNOWN_TOPIC_OR_PARTITION";

/// The error code of an entry whose offset its partition does not have.
const OUT_OF_RANGE: &str = "OFFSET_OUT_OF_RANGE";

/// The longest subject of a token that is stored with messages, in bytes. OpenID Connect allows no longer ones.
const SUBJECT_BYTES_MAX: usize = 255;

/// What the response needs from its request.
enum Plan {
    Push(PushPlan),
    Batches(BatchesPlan),
    Pop(PopPlan),
    Ack(AckPlan),
    Transaction {
        plan: Box<TransactionPlan>,
        _timers_memory: Option<Reservation>,
    },
    Keys(KeysPlan),
    Locks(LocksPlan),
    Timers(TimersPlan),
    TimerRead(TimerReadPlan),
    /// The lease id as it is in the path, which may be any text.
    Extend(Arc<str>),
    Configure(ConfigurePlan),
    /// The queue to delete.
    Delete(Arc<str>),
    Fetch(FetchPlan),
    Topic(TopicPlan),
    /// With about the work of its response.
    Read(Render, usize),
    GroupChange(GroupChangePlan),
    Trace,
}

/// Writes the response to a read.
type Render = Box<dyn FnOnce(Rc<Output>, &Frame, &mut ResponseBuffer)>;

/// A request that the store role has not answered yet. Dropping it cancels the request, and messages that were popped
/// for it are requeued.
struct Stored {
    edge: Rc<Edge>,
    source: Source,
    /// `None` after the answer.
    plan: Option<Plan>,
    /// The permit of a request that may wait for a long time.
    parked: Option<ParkedPermit>,
    items: usize,
    /// How long the client has asked to wait.
    wait_ms: u64,
    /// Who has asked, if the answer may name a group that the request does not.
    viewer: Option<Viewer>,
    charge: Charge,
}

/// Where an answer comes from.
enum Source {
    Own(Asked<StoreProtocol>),
    /// The home of its queue, which may be this broker.
    Home(HomedRequest),
    /// A read that serves other clients too.
    Shared(Receiver<SharedList>),
}

impl StoreWork for Stored {
    fn items(&self) -> usize {
        self.items
    }

    fn growth_bytes(&self) -> usize {
        match &self.plan {
            Some(Plan::Push(plan)) => plan.growth_bytes,
            Some(Plan::Transaction { plan, .. }) => plan.pushes.growth_bytes,
            _ => 0,
        }
    }

    fn wait_ms(&self) -> u64 {
        self.wait_ms
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Box<dyn StoreResult>> {
        let answer = match &mut self.source {
            Source::Own(asked) => Ok(ready!(Pin::new(asked).poll(cx)).answer),
            Source::Home(homed) => Ok(ready!(homed.poll(cx))),
            Source::Shared(list) => Err(ready!(Pin::new(list).poll(cx)).expect("its task runs as long as the shard")),
        };
        let list = match answer {
            Ok(answer) => {
                self.charge.settle(|| is_refusal(&answer));
                match answer {
                    StoreAnswer::Log(answer, room) => return Poll::Ready(Box::new(self.answered(*answer, room))),
                    StoreAnswer::Unavailable(why) => Err(Failure::Unavailable(why)),
                    StoreAnswer::Spooled(outcome) => {
                        let Some(Plan::Push(plan)) = self.plan.take() else { unreachable!("only pushes are spooled") };
                        return Poll::Ready(Box::new(Answered {
                            served: Served::Spool(plan, outcome),
                            units: self.items,
                            _room: PoolPermit::default(),
                        }));
                    }
                    queried => shared(queried),
                }
            }
            Err(list) => list,
        };
        Poll::Ready(Box::new(match list {
            Ok((output, room)) => {
                let Some(Plan::Read(render, units)) = self.plan.take() else { unreachable!("only reads have outputs") };
                Answered {
                    served: Served::Read(render, output),
                    units,
                    _room: Rc::into_inner(room).unwrap_or_default(),
                }
            }
            Err(failure) => self.answered(Answer::Failed(failure), PoolPermit::default()),
        }))
    }

    fn end_wait(&mut self) -> Option<Work> {
        let or_refusal = |work: Result<Work, ApiError>| {
            work.unwrap_or_else(|error| Operation::Ended(Some(Outcome::Refused(error))).into())
        };
        match self.plan.take().expect("not answered yet") {
            Plan::Fetch(plan) => Some(or_refusal(self.edge.fetch_now(plan))),
            Plan::Topic(plan) => Some(or_refusal(self.edge.topic_now(plan))),
            plan => {
                self.plan = Some(plan);
                match &mut self.source {
                    Source::Own(asked) => asked.cancel(),
                    Source::Home(homed) => homed.end_wait(),
                    Source::Shared(_) => {}
                }
                None
            }
        }
    }
}

impl Stored {
    fn answered(&mut self, mut answer: Answer, room: PoolPermit) -> Answered {
        if let Answer::Failed(failure) = &mut answer {
            hide_groups(failure, self.viewer.as_ref());
        }
        if matches!(answer, Answer::Failed(Failure::NoRoom)) {
            self.edge.node.unsent.count_refusal();
        }
        let units = self.items
            + match &answer {
                Answer::Popped(popped) => popped.runs.iter().map(|run| render::units(&run.slices)).sum(),
                Answer::Fetched(entries) => entries.iter().map(|entry| render::units(&entry.slices)).sum(),
                Answer::Transaction(TransactionOutcome::Committed(committed)) => {
                    committed.keys.iter().map(keys::value_bytes).sum::<usize>().max(room.units() as usize)
                        / queen_coop::UNIT_BYTES
                }
                _ => room.units() as usize / queen_coop::UNIT_BYTES,
            };
        Answered {
            served: Served::Log(self.plan.take().expect("not polled after its answer"), answer),
            units,
            _room: room,
        }
    }
}

impl Drop for Stored {
    fn drop(&mut self) {
        if self.parked.is_some() {
            self.edge.metrics.counters_mut().durable_parked -= 1;
        }
    }
}

/// The store role's answer, and what is needed to turn it into a response.
struct Answered {
    served: Served,
    units: usize,
    /// Kept until the response is made.
    _room: PoolPermit,
}

/// Who has served a request.
#[expect(clippy::large_enum_variant, reason = "the large one is the usual one, and is not to allocate")]
enum Served {
    Log(Plan, Answer),
    Read(Render, Rc<Output>),
    Spool(PushPlan, SpoolOutcome),
}

impl StoreResult for Answered {
    fn units(&self) -> usize {
        self.units
    }

    fn has_popped_messages(&self) -> bool {
        matches!(&self.served, Served::Log(_, Answer::Popped(popped)) if !popped.runs.is_empty())
    }

    fn has_leased_messages(&self) -> bool {
        matches!(&self.served, Served::Log(_, Answer::Popped(popped)) if popped.lease.is_some() && !popped.runs.is_empty())
    }

    fn requeue(&mut self, edge: &Edge) {
        if let Served::Log(_, Answer::Popped(popped)) = &mut self.served
            && let Some(leased) = LeasedMessages::of(&std::mem::take(popped))
        {
            edge.store.requeue(leased);
        }
    }

    fn write(self: Box<Self>, edge: &Edge, frame: &Frame, out: &mut ResponseBuffer) {
        let (plan, answer) = match self.served {
            Served::Spool(plan, outcome) => return plan.write_spooled(&outcome, frame, out),
            Served::Read(render, output) => return render(output, frame, out),
            Served::Log(plan, Answer::Failed(failure)) => {
                return match plan {
                    _ if matches!(failure, Failure::Forbidden(_)) => {
                        out.reply(frame, &ApiError::failed(&failure).into())
                    }
                    Plan::Ack(plan) => plan.fail(&failure, frame, out),
                    Plan::Transaction { plan, .. } => plan.fail(&failure, edge, frame, out),
                    Plan::Keys(plan) => plan.fail(&failure, edge, frame, out),
                    Plan::Locks(plan) => plan.fail(&failure, edge, frame, out),
                    Plan::Timers(_) | Plan::TimerRead(_) => out.reply(frame, &timers::failed(&failure)),
                    _ => out.reply(frame, &ApiError::failed(&failure).into()),
                };
            }
            Served::Log(plan, answer) => (plan, answer),
        };
        match (plan, answer) {
            (Plan::Push(plan), Answer::Pushed(parts)) => {
                plan.write(&parts, edge, frame, out);
                plan.free(parts);
            }
            (Plan::Batches(plan), Answer::Produced(results)) => out.reply(frame, &plan.reply(&results, edge)),
            (Plan::Pop(plan), Answer::Popped(popped)) => plan.write(&popped, edge, frame, out),
            (Plan::Ack(plan), Answer::Acked(acked)) => plan.write(&acked, edge, frame, out),
            (Plan::Transaction { plan, .. }, Answer::Transaction(outcome)) => {
                plan.write(&outcome, edge, frame, out);
                plan.free(outcome);
            }
            (Plan::Keys(plan), Answer::Transaction(outcome)) => plan.write(&outcome, edge, frame, out),
            (Plan::Locks(plan), Answer::Transaction(outcome)) => plan.write(&outcome, edge, frame, out),
            (Plan::Timers(plan), Answer::Transaction(outcome)) => out.reply(frame, &plan.reply(&outcome)),
            (Plan::TimerRead(plan), Answer::Timers(found)) => plan.write(&found, frame, out),
            (Plan::Extend(id), Answer::Extended(extended)) => lease::write(&id, extended, frame, out),
            (Plan::Configure(plan), Answer::Configured(row)) => out.reply(frame, &plan.reply(&row)),
            (Plan::Delete(queue), Answer::Deleted(existed)) => delete::write(&queue, existed, frame, out),
            (Plan::Fetch(plan), Answer::Fetched(entries)) => plan.write(&entries, frame, out),
            (Plan::Topic(plan), Answer::TopicChanges(changes)) => plan.write(&changes, frame, out),
            (Plan::Topic(_), Answer::Topic(None)) => out.reply(frame, &resources::queue_not_found().into()),
            (Plan::GroupChange(plan), Answer::GroupChanged(changed)) => plan.write(&changed, frame, out),
            (Plan::Trace, Answer::Traced(id)) => out.object(frame, 201, |body| traces::append_stored(body, id)),
            _ => unreachable!("the answer matches the request"),
        }
    }
}

impl Call<'_> {
    /// Whether the query asks for Kafka's records with plain payloads or in envelopes. `None` leaves it to the queue.
    fn plain_payloads(&self) -> Result<Option<bool>, ApiError> {
        match self.parameter("kafka")?.as_deref() {
            None => Ok(None),
            Some("plain") => Ok(Some(true)),
            Some("envelope") => Ok(Some(false)),
            Some(_) => Err(ApiError::bad_request("`kafka` must be `plain` or `envelope`")),
        }
    }

    /// A named segment of the path, decoded and checked. `None` if the route has none with this index.
    fn path_segment(
        &self,
        index: usize,
        field: &'static str,
        check: fn(&'static str, &str) -> Result<(), BodyError>,
    ) -> Result<Option<Arc<str>>, BodyError> {
        let Some(raw) = self.segments[index] else { return Ok(None) };
        let text = target::decode_segment(raw).map_err(|fault| BodyError::Segment { field, fault })?;
        check(field, &text)?;
        Ok(Some(text.into()))
    }

    /// A named segment that the route's path always has.
    fn segment(
        &self,
        index: usize,
        field: &'static str,
        check: fn(&'static str, &str) -> Result<(), BodyError>,
    ) -> Result<Arc<str>, ApiError> {
        let text = self.path_segment(index, field, check).map_err(ApiError::bad_request)?;
        Ok(text.expect("the route's path has it"))
    }

    /// The message that the path names: its partition's id and its transaction id.
    fn message_address(&self) -> Result<MessageAddress, ApiError> {
        let partition = self.segment(0, "partition", |_, _| Ok(()))?;
        let transaction_id = self.segment(1, "transaction", |_, _| Ok(()))?;
        let not_a_uuid = || ApiError::bad_request("`partition` in the path must be a partition's id, a UUID");
        Ok(MessageAddress {
            tenant: self.tenant,
            partition: Uuid::parse(&partition).ok_or_else(not_a_uuid)?,
            transaction_id,
        })
    }

    /// The queue that the path begins with, if the caller may do this with it.
    fn durable_queue(&self, operation: queen_auth::Operation) -> Result<Arc<str>, ApiError> {
        let queue = self.segment(0, "queue", name::check_queue)?;
        self.guard.check(operation, Resource::Topic(&queue))?;
        Ok(queue)
    }

    /// The subject of the caller's token, which is stored with the messages that the caller pushes.
    fn producer(&self) -> Option<&str> {
        let subject = self.identity.as_ref()?.subject.as_deref()?;
        (1..=SUBJECT_BYTES_MAX).contains(&subject.len()).then_some(subject)
    }
}

/// How many items a push lists. A partition weighs as much as several messages.
fn items_of_parts(parts: &[PushPart]) -> usize {
    const PART_ITEMS: usize = 4;
    parts.iter().map(|part| PART_ITEMS + part.records.len()).sum()
}

fn items_of_transaction(transaction: &TransactionRequest) -> usize {
    let acks: usize = transaction.acks.iter().map(|acks| acks.acks.len()).sum();
    items_of_parts(&transaction.pushes) + acks + transaction.timers.ops.len()
}

/// How many items a request lists.
fn items_of(request: &Request) -> usize {
    match request {
        Request::Push(push) => items_of_parts(&push.parts),
        Request::Ack(ack) => ack.acks.len(),
        Request::Transaction(transaction) => items_of_transaction(transaction),
        Request::Fetch(fetch) => fetch.entries.len(),
        _ => 0,
    }
}

/// The error for a task, which does not know what groups its caller may see.
fn failed(mut failure: Failure) -> ApiError {
    hide_groups(&mut failure, None);
    ApiError::failed(&failure)
}

/// An id for a response that must have one, although nothing is stored under it.
fn new_id() -> Uuid {
    Uuid::v7(unix_ms().unsigned_abs(), u128::from_ne_bytes(queen_runtime::random::bytes()))
}

impl Edge {
    /// Sends a request to the store role. The connection waits for the answer even if the client disconnects.
    fn ask_store(self: &Rc<Self>, request: Request, plan: Plan) -> Result<Box<Stored>, ApiError> {
        let items = items_of(&request);
        let source = match self.peers.send_home(request) {
            Ok(homed) => Source::Home(homed),
            Err(request) => Source::Own(self.store.ask(StoreAsk::Log(Box::new(request)))?),
        };
        Ok(self.store_work(source, items, plan, None))
    }

    /// Sends a request that may wait at the store role for a long time, which takes a permit.
    fn ask_store_parked(self: &Rc<Self>, call: &Call<'_>, request: Request, plan: Plan) -> Result<Work, ApiError> {
        let permit = self.park_permit(call.checked_tenant()?)?;
        self.metrics.counters_mut().durable_parked += 1;
        let items = items_of(&request);
        let wait_ms = match &request {
            Request::Pop(pop) => pop.wait_ms,
            Request::Fetch(fetch) => fetch.max_wait_ms,
            Request::TaggedTopic(topic) => topic.max_wait_ms,
            _ => 0,
        };
        let source = match self.peers.send_home(request) {
            Ok(homed) => Source::Home(homed),
            Err(request) => Source::Own(self.store.ask_parked(request)?),
        };
        Ok(Work::Stored(self.store_work(source, items, plan, Some((permit, wait_ms)))))
    }

    fn store_work(
        self: &Rc<Self>,
        source: Source,
        items: usize,
        plan: Plan,
        parked: Option<(ParkedPermit, u64)>,
    ) -> Box<Stored> {
        let (parked, wait_ms) = parked.map_or((None, 0), |(permit, wait_ms)| (Some(permit), wait_ms));
        Box::new(Stored {
            edge: Rc::clone(self),
            source,
            plan: Some(plan),
            parked,
            items,
            wait_ms,
            viewer: None,
            charge: Charge::default(),
        })
    }

    /// Sends a request for a task of this shard, and waits for the answer.
    async fn ask_log(&self, request: Request) -> Result<Answer, ApiError> {
        logged(self.store.ask(StoreAsk::Log(Box::new(request)))?.await.answer).map_err(failed)
    }

    /// The same for a write.
    async fn write_log(&self, admission: Admission, request: Request) -> Result<Answer, ApiError> {
        let (asked, charge) = self.store.write(admission, StoreAsk::Log(Box::new(request)))?;
        settled(asked.await.answer, charge).map_err(failed)
    }

    /// Serves a call with the log's answer to `request`.
    fn serve_from_store(self: &Rc<Self>, call: &Call<'_>, request: Request, plan: Plan) -> HandlerResult {
        call.guard.checklist.require_all()?;
        Ok(call.pending(Work::Stored(self.ask_store(request, plan)?)))
    }

    /// The same for a write.
    fn serve_write(
        self: &Rc<Self>,
        call: &Call<'_>,
        admission: Admission,
        request: Request,
        plan: Plan,
    ) -> HandlerResult {
        let items = items_of(&request);
        call.guard.checklist.require_all()?;
        let (source, charge) = match self.peers.send_home(request) {
            Ok(homed) => (Source::Home(homed), admission.sent()),
            Err(request) => {
                let ask = match (request, &plan) {
                    (Request::Push(push), Plan::Push(plan)) if plan.may_spool => StoreAsk::Push(Box::new(push)),
                    (request, _) => StoreAsk::Log(Box::new(request)),
                };
                self.store.write(admission, ask).map(|(asked, charge)| (Source::Own(asked), charge))?
            }
        };
        let mut stored = self.store_work(source, items, plan, None);
        (stored.viewer, stored.charge) = (Some(Viewer::of(call)), charge);
        Ok(call.pending(Work::Stored(stored)))
    }

    /// Serves a call with what `render` makes of the output of a read. Calls that ask for the same list of queues or
    /// partitions at the same time share it.
    fn serve_read<Q: queries::Query<Class: Into<StoreAsk>>>(
        self: &Rc<Self>,
        call: &Call<'_>,
        read: Q,
        render: impl FnOnce(&Q::Output, &Frame, &mut ResponseBuffer) + 'static,
    ) -> HandlerResult {
        self.serve_list(call, read, drop, render)
    }

    /// The same for an output with so many rows that `free` has to drop them [in slices](queen_coop::drop_all).
    fn serve_list<Q: queries::Query<Class: Into<StoreAsk>>>(
        self: &Rc<Self>,
        call: &Call<'_>,
        read: Q,
        free: fn(Q::Output),
        render: impl FnOnce(&Q::Output, &Frame, &mut ResponseBuffer) + 'static,
    ) -> HandlerResult {
        call.guard.checklist.require_all()?;
        let ask = Q::Class::from(read).into();
        let is_small = match &ask {
            StoreAsk::Read(read) => read.size() == Size::Small,
            ask => !matches!(ask, StoreAsk::Groups(_)),
        };
        let units = if is_small { 1 } else { queen_coop::BUDGET_UNITS };
        let source = match self.join_read(&ask) {
            Some(list) => Source::Shared(list),
            None => Source::Own(self.store.ask(ask)?),
        };
        let render: Render = Box::new(move |output, frame, out| {
            render(output.get::<Q>(), frame, out);
            if let Some(output) = Rc::into_inner(output).map(Output::take::<Q>) {
                queen_coop::pausable(|| free(output));
            }
        });
        Ok(call.pending(Work::Stored(self.store_work(source, 0, Plan::Read(render, units), None))))
    }

    /// The same for a response that is always a JSON object. `append` writes its members.
    fn serve_object<Q: queries::Query<Class: Into<StoreAsk>, Output: Sync>>(
        self: &Rc<Self>,
        call: &Call<'_>,
        read: Q,
        append: impl FnOnce(&mut Vec<u8>, &Q::Output) + Send + 'static,
    ) -> HandlerResult {
        self.serve_read(call, read, |output, frame, out| out.object(frame, 200, |body| append(body, output)))
    }

    /// Sends a query for a task of this shard, and waits for its output.
    async fn query<Q: queries::Query<Class: Into<StoreAsk>>>(&self, query: Q) -> Result<Q::Output, ApiError> {
        self.store.try_query(query)?.await.map_err(|failure| ApiError::failed(&failure))
    }
}
