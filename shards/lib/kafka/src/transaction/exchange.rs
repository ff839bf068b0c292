//! The requests to the log that one call takes.

use queen_model::kafka::transactions::{
    RowWrite, Serial, TransactionAnswer, TransactionRequest, TransactionRow, TransactionState, TransactionalId,
};

use super::{Accepted, Refusal, Step, TransactionCall, step};

/// How often a call looks at the row before the client is told to try again.
const READS_MAX: u32 = 32;

/// One call on its way. Send the log the [first request](Self::first_request), and [`advance`](Self::advance) with each answer.
///
/// It may be dropped at any time, as it is when the log fails: the client repeats the call.
#[derive(Debug)]
pub struct Exchange {
    id: TransactionalId,
    call: TransactionCall,
    unused_id: u64,
    reads: u32,
    /// The transaction that the call belongs to, once that is known.
    serial: Option<Serial>,
    /// Whether that is from a cached row.
    is_serial_cached: bool,
    /// The answer, if the write in progress succeeds.
    once_written: Option<Accepted>,
}

/// How an [`Exchange`] goes on.
#[derive(Debug)]
pub enum Next {
    /// With this request to the log.
    Ask(TransactionRequest),
    /// With this answer to the client.
    Done(Result<Accepted, Refusal>),
}

impl Exchange {
    /// Begins a call. `entropy` is a random number, from which a new producer id is made if one is needed.
    #[must_use]
    pub fn new(id: TransactionalId, call: TransactionCall, entropy: u64) -> Self {
        Self { id, call, unused_id: entropy >> 2, reads: 0, serial: None, is_serial_cached: false, once_written: None }
    }

    /// The request for the row.
    #[must_use]
    pub fn first_request(&self) -> TransactionRequest {
        TransactionRequest::Peek(self.id.clone())
    }

    fn read(&self) -> Next {
        Next::Ask(TransactionRequest::Read(self.id.clone()))
    }

    /// Takes the log's answer to the last request.
    pub fn advance(&mut self, answer: TransactionAnswer) -> Next {
        match (answer, self.once_written.take()) {
            (TransactionAnswer::Row(_), Some(accepted)) => Next::Done(Ok(accepted)),
            (TransactionAnswer::Row(row), None) => {
                self.decide(row.as_ref()).unwrap_or_else(|refusal| Next::Done(Err(refusal)))
            }
            (TransactionAnswer::Doomed(_), Some(_)) => Next::Done(Err(Refusal::Doomed)),
            (TransactionAnswer::Doomed(mut row), None) => {
                // It may have forgotten its groups too. Clients survive a refusal of the commit, but not all one of offsets.
                if let TransactionCall::CheckGroup(_, group) = &self.call {
                    row.groups.insert(group.clone());
                }
                self.advance(TransactionAnswer::Row(Some(row)))
            }
            (TransactionAnswer::Cached(row), _) => self.decide_by_cache(&row),
            (TransactionAnswer::Conflict, _) => self.read(),
            (TransactionAnswer::TooManyOpen, _) if self.reads == 0 => self.read(),
            (TransactionAnswer::TooManyOpen, _) => Next::Done(Err(Refusal::TooManyOpen)),
            (TransactionAnswer::Page(_) | TransactionAnswer::Producers(_), _) => unreachable!("it asks for neither"),
        }
    }

    /// A row that may be stale is only good for a write, because the store checks its version.
    fn decide_by_cache(&mut self, cached: &TransactionRow) -> Next {
        let Ok(Step::Write(row)) = step(Some(cached), &self.call, self.unused_id) else { return self.read() };
        self.serial = self.transaction_in(cached);
        self.is_serial_cached = self.serial.is_some();
        Next::Ask(self.write(Some(cached), row))
    }

    fn write(&mut self, stored: Option<&TransactionRow>, row: TransactionRow) -> TransactionRequest {
        self.once_written = Some(Accepted::of(&row));
        TransactionRequest::Write(RowWrite { id: self.id.clone(), expect: stored.map(|stored| stored.version), row })
    }

    fn decide(&mut self, stored: Option<&TransactionRow>) -> Result<Next, Refusal> {
        self.reads += 1;
        self.serial = self.serial.or_else(|| self.transaction_in(stored?));
        let request = match step(stored, &self.call, self.unused_id)? {
            Step::Answer(Accepted { serial, .. }) | Step::Write(TransactionRow { serial, .. })
                if self.serial.is_some_and(|own| own != serial) =>
            {
                // Either the call is late or the cache was stale. In the second case, its client still waits and retries.
                return Err(if self.is_serial_cached { Refusal::Busy } else { Refusal::NotOpen });
            }
            Step::Answer(accepted) => return Ok(Next::Done(Ok(accepted))),
            _ if self.reads >= READS_MAX => return Err(Refusal::Busy),
            Step::Write(row) => self.write(stored, row),
            Step::Finish => TransactionRequest::Finish(self.id.clone()),
        };
        Ok(Next::Ask(request))
    }

    /// The transaction of a row, if the call is meant for that. While the call waits, its client may repeat it at another
    /// broker and go on. In the first protocol, nothing else would keep it from acting on the next transaction.
    fn transaction_in(&self, row: &TransactionRow) -> Option<Serial> {
        match self.call {
            TransactionCall::Init { .. } | TransactionCall::End { raises_epoch: true, .. } => None,
            TransactionCall::End { .. } | TransactionCall::CheckGroup(..) => Some(row.serial),
            TransactionCall::AddPartitions(..) | TransactionCall::AddGroup(..) => {
                (row.state == TransactionState::Open).then_some(row.serial)
            }
        }
    }
}
