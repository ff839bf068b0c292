//! Puts dead letters back into a queue, or deletes them.
//!
//! Each page of letters is one transaction: the log pushes the messages and removes their letters, or does neither. So a
//! request can be cut off at any point and sent again, and no message is lost or doubled.

mod by_error;
mod one_group;

use std::{
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_auth::{Operation, Resource};
use queen_contracts::{
    queries::{
        Query,
        reads::{CountLetters, GetLetters, SelectLetters},
    },
    store::StoreAsk,
};
use queen_ids::TenantId;
use queen_listener::net::requests::Reservation;
use queen_model::{
    browse::MessageAddress,
    clearance::Clearance,
    id::{Uuid, message_id},
    kafka::{
        batch::NO_TIME,
        envelope::EnvelopeReader,
        routing::{HIDDEN_WARNING, Routing},
    },
    letter::{LetterPage, LetterRow, LetterSelection},
    placement::{Subject, placement_of},
    record::{Record, Records, decode},
    request::{Answer, PushPart, PushPartResult, Pushed, Request},
    row::QueueRow,
    transaction::{Committed, Rollback, TransactionOutcome, TransactionRequest},
};
use queen_wire::{
    durable::{self, ErrorId},
    json::write::{Value, member},
};

use super::letter_errors::{cursor, parse_cursor};
use crate::{
    http::{
        handler::{ApiError, Call, Code, Edge, Guard, HandlerResult, Reply},
        reply::StopSignal,
    },
    shard::gate::{DurableWrite, Write, Writer},
};

/// Maximum number of letters in one transaction, and maximum size of their records in bytes.
const PAGE_LETTERS_MAX: u32 = 500;
const PAGE_BYTES_MAX: u32 = 1024 * 1024;

/// How long a request goes on with further pages. Clients give up after some 30 seconds.
const TIME_MAX: Duration = Duration::from_secs(10);

/// How far the letters that are left are counted.
const REMAINING_MAX: u32 = 10_000;

/// What to do with dead letters.
enum Action {
    /// Push their messages, and remove them.
    PutBack {
        queue: Arc<str>,
        /// Says whether that may create the queue.
        clearance: Clearance,
        /// The only group that gets them, if not all do.
        only_for: Option<Arc<str>>,
    },
    /// Remove them.
    Delete,
}

impl Action {
    /// What is done, as in the response.
    fn word(&self) -> &'static str {
        match self {
            Self::PutBack { .. } => "redriven",
            Self::Delete => "deleted",
        }
    }
}

impl Edge {
    /// POST dlq/redrive.
    pub(crate) fn redrive(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let body = durable::LetterSelection::parse_body(call.request.body, self.node.config.json_depth_max);
        let body = body.map_err(ApiError::bad_request)?;
        let to_queue = body.to_queue.as_ref().unwrap_or(&body.queue);
        call.guard.check(Operation::Read, Resource::Topic(&body.queue))?;
        call.guard.check_queues(Operation::Write, [&*body.queue, &**to_queue])?;
        self.check_putting_back()?;
        let placement = |queue: &str| placement_of(call.tenant, &Subject::Queue(queue));
        if placement(to_queue) != placement(&body.queue) {
            return Err(ApiError::bad_request("`toQueue` is stored in another database than `queue`"));
        }
        let only_for = body.group.as_deref().filter(|_| body.group_only).map(Arc::from);
        let action = Action::PutBack { queue: Arc::from(&**to_queue), clearance: call.guard.clearance(), only_for };
        self.settle_selected(call, &body, action)
    }

    /// Refuses during maintenance, even if there turn out to be no letters.
    fn check_putting_back(&self) -> Result<(), ApiError> {
        self.check_switches(&DurableWrite { pushed_bytes: Some(0), ..DurableWrite::default() })
    }

    /// DELETE dlq.
    pub(crate) fn delete_letters(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let query = durable::LetterSelection::parse_query(call.request.query).map_err(ApiError::bad_request)?;
        call.guard.check(Operation::Delete, Resource::Topic(&query.queue))?;
        self.settle_selected(call, &query, Action::Delete)
    }

    fn settle_selected(
        self: &Rc<Self>,
        call: &Call<'_>,
        request: &durable::LetterSelection<'_>,
        action: Action,
    ) -> HandlerResult {
        let not_a_uuid = || ApiError::bad_request("`ids` must be ids of dead letters, which are UUIDs");
        let ids = request.ids.as_ref().map(|ids| ids.iter().map(|id| Uuid::parse(id)).collect::<Option<Vec<_>>>());
        let (after, until_us) = parse_cursor(request.after.as_deref())?;
        let mut settling = Settling {
            edge: Rc::clone(self),
            selection: LetterSelection {
                tenant: call.tenant,
                queue: Arc::from(&*request.queue),
                partition: request.partition.as_deref().map(Arc::from),
                group: request.group.as_deref().map(Arc::from),
                ids: ids.map(|ids| ids.ok_or_else(not_a_uuid)).transpose()?,
                after,
                until_us,
            },
            error: request.error,
            action,
            limit: request.limit.unwrap_or(u64::MAX),
            settled: 0,
            has_hidden: false,
            started: Instant::now(),
        };
        Ok(call.respond_until_stopped(|stop| async move {
            let remaining = settling.run(&stop).await.map_err(|error| settling.explain(error))?;
            Ok(Reply::object(200, |body| {
                member(body, "queue").text(&settling.selection.queue);
                member(body, settling.action.word()).number(settling.settled);
                member(body, "remaining").number(remaining);
                if settling.has_hidden {
                    member(body, "warning").text(HIDDEN_WARNING);
                }
                if settling.error.is_some() {
                    let next = (remaining > 0).then(|| cursor(settling.selection.after, settling.selection.until_us));
                    member(body, "next").or_null(next, Value::plain);
                }
            }))
        }))
    }

    /// POST messages/:partition/:transaction/retry.
    pub(crate) fn retry_letter(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (edge, address, guard) = (Rc::clone(self), call.message_address()?, call.guard.clone());
        Ok(call.respond_with(async move {
            edge.check_partition(&guard, address.tenant, address.partition, &[Operation::Read, Operation::Write])
                .await?;
            edge.check_putting_back()?;
            loop {
                let (letters, _memory) = edge.letters_of(&guard, &address).await?;
                let Some(letter) = letters.first() else { return Ok(not_found(&address)) };
                let action =
                    Action::PutBack { queue: Arc::clone(&letter.queue), clearance: guard.clearance(), only_for: None };
                if let Some(settled) = edge.settle(address.tenant, &letters, &action).await? {
                    let unreadable =
                        || ApiError::new(Code::MessageNotFound, "the dead letter has no message to put back");
                    return settled.pushes.first().map(|pushed| replayed(letter, pushed)).ok_or_else(unreadable);
                }
            }
        }))
    }

    /// DELETE messages/:partition/:transaction.
    pub(crate) fn delete_letter(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (edge, address, guard) = (Rc::clone(self), call.message_address()?, call.guard.clone());
        Ok(call.respond_with(async move {
            edge.check_partition(&guard, address.tenant, address.partition, &[Operation::Delete]).await?;
            loop {
                let (letters, _memory) = edge.letters_of(&guard, &address).await?;
                if letters.is_empty() {
                    return Ok(not_found(&address));
                }
                if edge.settle(address.tenant, &letters, &Action::Delete).await?.is_some() {
                    return Ok(Reply::object(200, |body| {
                        member(body, "success").boolean(true);
                        append_address(body, &address);
                        member(body, "message").plain("Dead letter deleted");
                    }));
                }
            }
        }))
    }

    /// The dead letters of one message: one for each group that gave it up.
    async fn letters_of(
        &self,
        guard: &Guard,
        address: &MessageAddress,
    ) -> Result<(Vec<LetterRow>, Reservation), ApiError> {
        guard.checklist.require_all()?;
        let (LetterPage { rows: mut letters, .. }, memory) =
            self.read_letters(GetLetters { message: address.clone() }).await?;
        // A later message may have the same transaction id, if it was pushed after the deduplication window.
        letters.truncate(letters.chunk_by(is_same_message).next().map_or(0, <[_]>::len));
        Ok((letters, memory))
    }

    /// Reads letters. They count as a part of their request, with the push that is made from them.
    async fn read_letters(
        &self,
        read: impl Query<Output = LetterPage, Class: Into<StoreAsk>>,
    ) -> Result<(LetterPage, Reservation), ApiError> {
        let page = self.query(read).await?;
        let bytes_of = |LetterRow { letter, .. }: &LetterRow| {
            size_of::<LetterRow>() + 2 * letter.record.len() + letter.error.len() + letter.transaction_id.len()
        };
        let mut memory = self.requests.reservation();
        if memory.try_resize(page.rows.iter().map(bytes_of).sum()) {
            Ok((page, memory))
        } else {
            Err(ApiError::buffered())
        }
    }

    /// Whether letters of one queue are encrypted, or are about to be. It warns if they go to a queue that is not.
    async fn check_encryption(&self, tenant: TenantId, letters: &[LetterRow], to: &Arc<str>) -> Result<bool, ApiError> {
        let Some(LetterRow { queue: from, .. }) = letters.first() else { return Ok(false) };
        let is_on = |row: Option<Box<QueueRow>>| row.map(|row| row.options.encryption_enabled);
        let was_encrypted = letters.iter().any(|row| row.letter.encrypted_in.is_some())
            || from != to && is_on(self.queue_row(tenant, from, None).await?) == Some(true);
        if was_encrypted && is_on(self.queue_row(tenant, to, None).await?) == Some(false) {
            let (from, to) = (&**from, &**to);
            tracing::warn!(%tenant, from, to, "encrypted dead letters are put back into a queue without encryptionEnabled");
        }
        Ok(was_encrypted)
    }

    /// Puts letters back or deletes them, all or none. They have to be sorted by place. `None` if a letter is gone.
    async fn settle(
        &self,
        tenant: TenantId,
        letters: &[LetterRow],
        action: &Action,
    ) -> Result<Option<Settled>, ApiError> {
        let (pushes, letters) = match action {
            Action::PutBack { queue, clearance, only_for } => {
                if let Some(group) = only_for {
                    self.check_group_gets(tenant, group, letters).await?;
                }
                let (mut parts, ids) = pushes(queue, letters, only_for.as_deref());
                let was_encrypted = self.check_encryption(tenant, letters, queue).await?;
                let must_exist = !clearance.may_create(queue);
                parts.iter_mut().for_each(|part| (part.was_encrypted, part.must_exist) = (was_encrypted, must_exist));
                (parts, ids)
            }
            Action::Delete => (Vec::new(), letters.iter().map(|row| row.letter.id).collect()),
        };
        // The client has sent none of these bytes, and its rights were checked before the letters were read.
        let write = Write::Durable(DurableWrite::of_pushes(&pushes));
        let admission = self.admit(Writer::without_quota(tenant), write, || Ok(()))?;
        let count = letters.len() as u64;
        let request = TransactionRequest { tenant, pushes, letters, ..TransactionRequest::default() };
        match self.write_log(admission, Request::Transaction(Box::new(request))).await? {
            Answer::Transaction(TransactionOutcome::Committed(Committed { pushes, .. })) => {
                self.metrics.durable_pushed(pushes.iter().map(|part| part.messages.len() as u64).sum());
                Ok(Some(Settled { letters: count, pushes }))
            }
            Answer::Transaction(TransactionOutcome::RolledBack(Rollback::Letter { .. })) => Ok(None),
            answer => unreachable!("only a missing letter can be in the way, got {answer:?}"),
        }
    }
}

/// What a transaction has done.
struct Settled {
    /// The number of letters that it has removed.
    letters: u64,
    pushes: Vec<PushPartResult>,
}

/// The pushes that put letters back into a queue, and the ids of these letters. Each message goes to the partition that
/// it was in. If several groups gave it up, it is pushed once, because all groups get it. A letter whose message cannot be
/// read stays.
fn pushes(queue: &Arc<str>, letters: &[LetterRow], only_for: Option<&str>) -> (Vec<PushPart>, Vec<Uuid>) {
    let (mut parts, mut ids) = (Vec::new(), Vec::with_capacity(letters.len()));
    let (mut envelopes, only_for) = (EnvelopeReader::default(), only_for.map(str::as_bytes));
    for of_partition in letters.chunk_by(|one, other| one.number == other.number) {
        let (mut records, mut times_ms) = (Records::default(), Vec::new());
        for of_message in of_partition.chunk_by(is_same_message) {
            if let Some((record, _)) = decode(&of_message[0].letter.record) {
                let own_ms = envelopes.read(record.payload).map(|kafka| kafka.time_ms);
                times_ms.push(own_ms);
                let is_untimed = own_ms == Some(NO_TIME);
                // With its old id, it would be a duplicate of itself.
                records.push(&Record { id: None, message_id: None, producer: None, only_for, is_untimed, ..record });
                ids.extend(of_message.iter().map(|row| row.letter.id));
            }
        }
        if !records.is_empty() {
            let partition = Arc::clone(&of_partition[0].partition);
            // Kafka's records are found by their own timestamps, unless other messages are beside them.
            let time_max_ms = if times_ms.contains(&None) { None } else { times_ms.into_iter().flatten().max() };
            parts.push(PushPart { time_max_ms, ..PushPart::new(Arc::clone(queue), partition, records) });
        }
    }
    (parts, ids)
}

fn is_same_message(one: &LetterRow, other: &LetterRow) -> bool {
    one.place().is_of_same_message(other.place())
}

/// Dead letters that are put back or deleted page by page.
struct Settling {
    edge: Rc<Edge>,
    selection: LetterSelection,
    /// Only the selected letters with this error.
    error: Option<ErrorId>,
    action: Action,
    /// The most letters to settle.
    limit: u64,
    /// The number of letters that are settled.
    settled: u64,
    /// Whether one has gone to a partition that Kafka's consumers of the queue do not see.
    has_hidden: bool,
    started: Instant,
}

impl Settling {
    /// Settles letters until there are no more, the limit is reached, the time is up or `stop` is set. Returns how many
    /// are left, up to [`REMAINING_MAX`]. Letters that arrive meanwhile do not count: a message that fails again at
    /// once would keep this busy.
    async fn run(&mut self, stop: &StopSignal) -> Result<u64, ApiError> {
        if let Action::PutBack { only_for: Some(group), .. } = &self.action {
            self.edge.check_group_only(group).await?;
        }
        if let Some(error) = self.error {
            return self.settle_by_error(error, stop).await;
        }
        if self.settle_pages(stop).await? {
            return Ok(0);
        }
        self.edge.query(CountLetters { selection: self.selection.clone(), limit: REMAINING_MAX }).await
    }

    fn must_end(&self, stop: &StopSignal) -> bool {
        self.settled >= self.limit || self.started.elapsed() >= TIME_MAX || stop.is_set()
    }

    /// Returns whether it has settled all of the selection.
    async fn settle_pages(&mut self, stop: &StopSignal) -> Result<bool, ApiError> {
        while self.settled < self.limit {
            let _turn = match self.action {
                Action::PutBack { .. } => Some(self.edge.serial.redrives.turn().await),
                Action::Delete => None,
            };
            if self.must_end(stop) {
                break;
            }
            let left = self.limit - self.settled;
            let (page, _memory) = match self.action {
                Action::PutBack { .. } => self.next_messages(left).await?,
                Action::Delete => self.next_letters(left.min(PAGE_LETTERS_MAX.into()) as u32, None).await?,
            };
            let Some(last) = page.rows.last() else { return Ok(true) };
            // If another request has settled some of them, the others are read again.
            let settled = self.edge.settle(self.selection.tenant, &page.rows, &self.action).await?;
            let Some(settled) = settled else { continue };
            self.settled += settled.letters;
            self.has_hidden |= settled.pushes.iter().any(|pushed| pushed.routing == Routing::Hidden);
            self.selection.after = last.place();
            self.selection.until_us.get_or_insert(page.now_us);
            if !page.more {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn next_letters(&self, limit: u32, max_bytes: Option<u32>) -> Result<(LetterPage, Reservation), ApiError> {
        let selection = self.selection.clone();
        self.edge.read_letters(SelectLetters { selection, limit, max_bytes, is_step: true }).await
    }

    /// The next letters: about `limit`, but all those of a message together. Otherwise it would be pushed once more with
    /// the next page.
    async fn next_messages(&self, limit: u64) -> Result<(LetterPage, Reservation), ApiError> {
        let (mut page, memory) = self.next_letters(PAGE_LETTERS_MAX, Some(PAGE_BYTES_MAX)).await?;
        if page.more && page.rows.chunk_by(is_same_message).count() == 1 {
            // The message is so large that its letters do not fit into a page. The record of the first is enough.
            page.rows.truncate(1);
            // Most of these are dropped at once. A reservation for them might never fit beside the first.
            let (selection, limit) = (self.selection.clone(), PAGE_LETTERS_MAX);
            let read = SelectLetters { selection, limit, max_bytes: None, is_step: false };
            let all = self.edge.query(read).await?.rows.into_iter();
            let others =
                all.filter(|row| is_same_message(row, &page.rows[0]) && row.letter.id != page.rows[0].letter.id);
            let others: Vec<_> = others.collect();
            page.rows.extend(others);
        } else {
            cut_between_messages(&mut page, limit);
        }
        Ok((page, memory))
    }

    /// The error, and what was done before it.
    fn explain(&self, mut error: ApiError) -> ApiError {
        if self.settled > 0 {
            let (settled, word) = (self.settled, self.action.word());
            error.message += &format!("; {settled} dead letters were {word} before that, the same request goes on");
        }
        error
    }
}

/// Leaves out what comes after `limit` letters, and the last message if the next page may have more letters of it.
fn cut_between_messages(page: &mut LetterPage, limit: u64) {
    let mut end = 0;
    for of_message in page.rows.chunk_by(is_same_message) {
        let may_be_incomplete = page.more && end + of_message.len() == page.rows.len();
        if end as u64 >= limit || may_be_incomplete {
            break;
        }
        end += of_message.len();
    }
    page.more |= end < page.rows.len();
    page.rows.truncate(end);
}

/// The response to a retry: where the message is now.
fn replayed(letter: &LetterRow, pushed: &PushPartResult) -> Reply {
    let (Pushed::Queued { offset, stamp_us } | Pushed::Duplicate { offset, stamp_us }) = pushed.messages[0];
    let id = message_id(pushed.number, offset, stamp_us).text();
    Reply::object(200, |body| {
        member(body, "success").boolean(true);
        member(body, "queue").text(&letter.queue);
        member(body, "partition").text(&letter.partition);
        member(body, "replayedAs").object(|body| {
            member(body, "index").number(0);
            member(body, "message_id").plain(id);
            member(body, "transaction_id").plain(id);
            member(body, "queueName").text(&letter.queue);
            member(body, "status").plain("queued");
            member(body, "offset").number(offset);
            if pushed.routing == Routing::Hidden {
                member(body, "warning").text(HIDDEN_WARNING);
            }
        });
        member(body, "dlqRowRemoved").boolean(true);
    })
}

fn not_found(address: &MessageAddress) -> Reply {
    let code = Code::MessageNotFound;
    Reply::with_code(Some(code), |body| {
        member(body, "success").boolean(false);
        member(body, "error").plain("Message not found");
        member(body, "code").plain(code.word());
        member(body, "message").plain("The message has no dead letter");
        append_address(body, address);
    })
}

fn append_address(body: &mut Vec<u8>, address: &MessageAddress) {
    member(body, "partitionId").plain(address.partition.text());
    member(body, "transactionId").text(&address.transaction_id);
}

#[cfg(test)]
mod tests {
    use super::{super::letters::tests::letter, *};

    #[test]
    fn a_message_goes_to_its_partition_once_and_without_its_old_id() {
        let record = |payload| Record { id: Some(b"t"), trace: Some(Uuid([9; 16])), payload, ..Record::default() };
        let mut letters = vec![
            letter(1, 4, &record(b"4")),
            letter(1, 4, &record(b"4")),
            letter(1, 7, &record(b"[ 7 ]")),
            letter(2, 7, &record(b"{}")),
            letter(3, 7, &record(b"damaged")),
        ];
        letters[4].letter.record.truncate(3);
        let (parts, ids) = pushes(&"other".into(), &letters, None);
        let names: Vec<_> = parts.iter().map(|part| (&*part.queue, &*part.partition, part.records.len())).collect();
        assert_eq!(names, [("other", "p1", 2), ("other", "p2", 1)]);
        let second = parts[0].records.get(1);
        assert_eq!((second.id, second.trace, second.payload), (None, Some(Uuid([9; 16])), &b"[ 7 ]"[..]));
        assert_eq!(ids, letters[..4].iter().map(|row| row.letter.id).collect::<Vec<_>>());
    }

    #[test]
    fn a_page_ends_between_two_messages() {
        for (offsets, has_more, limit, kept) in [
            (vec![1, 2, 2], true, 100, (1, true)),
            (vec![1, 2, 2], false, 100, (3, false)),
            (vec![1, 1, 2], false, 1, (2, true)),
            (vec![1, 1, 2], false, 3, (3, false)),
            (vec![], false, 100, (0, false)),
        ] {
            let rows = offsets.iter().map(|&offset| letter(1, offset, &Record::default())).collect();
            let mut page = LetterPage { rows, more: has_more, now_us: 0 };
            cut_between_messages(&mut page, limit);
            assert_eq!((page.rows.len(), page.more), kept, "{offsets:?} {limit}");
        }
    }
}
