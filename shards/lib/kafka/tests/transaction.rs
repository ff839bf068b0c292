//! Directed tests of the transaction coordinator's rules.

use queen_kafka::transaction::{Refusal::*, *};
use queen_model::{
    id::QueueId,
    kafka::{
        request::PartitionKey,
        transactions::{
            Decision::{self, Abort, Commit},
            FENCING_EPOCH, ProducerEpoch, TRANSACTION_GROUPS_MAX, TRANSACTION_PARTITIONS_MAX, TransactionAnswer,
            TransactionRequest, TransactionRow,
            TransactionState::{self, Empty, Ended, Ending, Open},
            TransactionalId,
        },
    },
};
use queen_wire::kafka::Api;

const TIMEOUT_MS: u32 = 60_000;

/// The versions of EndTxn in the two protocols.
const V1: i16 = 4;
const V2: i16 = 5;

/// The row of one id, with a log that finishes a decision at once.
#[derive(Default)]
struct Fixture {
    row: Option<TransactionRow>,
    /// The last producer id that was offered.
    ids: u64,
    writes: u32,
}

fn add(producer: ProducerEpoch, indexes: impl IntoIterator<Item = u32>) -> TransactionCall {
    let partition = |index| (PartitionKey { topic: QueueId::default(), index }, "orders".into());
    TransactionCall::AddPartitions(producer, indexes.into_iter().map(partition).collect())
}

fn end(producer: ProducerEpoch, decision: Decision, version: i16) -> TransactionCall {
    TransactionCall::end(producer, decision == Commit, version)
}

fn init(given: Option<ProducerEpoch>) -> TransactionCall {
    TransactionCall::Init { timeout_ms: TIMEOUT_MS, given }
}

fn next(producer: ProducerEpoch) -> ProducerEpoch {
    ProducerEpoch { epoch: producer.epoch + 1, ..producer }
}

impl Fixture {
    /// A producer with this epoch, and its open transaction.
    fn open(epoch: u16) -> (Self, ProducerEpoch) {
        let mut f = Self::default();
        let producer = ProducerEpoch { epoch, ..f.call(&init(None)).unwrap() };
        f.row().producer = producer;
        assert_eq!(f.call(&add(producer, [0])), Ok(producer));
        (f, producer)
    }

    fn row(&mut self) -> &mut TransactionRow {
        self.row.as_mut().unwrap()
    }

    fn state(&mut self) -> TransactionState {
        self.row().state
    }

    fn call(&mut self, call: &TransactionCall) -> Result<ProducerEpoch, Refusal> {
        self.ids += 1;
        match step(self.row.as_ref(), call, self.ids)? {
            Step::Answer(accepted) => Ok(accepted.producer),
            Step::Write(row) => {
                self.writes += 1;
                self.row.insert(row).finish();
                Ok(self.row().producer)
            }
            Step::Finish => {
                self.row().finish();
                self.call(call)
            }
        }
    }

    /// The same for a call that must not write.
    fn repeat(&mut self, call: &TransactionCall) -> Result<ProducerEpoch, Refusal> {
        let writes = self.writes;
        let result = self.call(call);
        assert_eq!(self.writes, writes, "{call:?} has written");
        result
    }
}

#[test]
fn a_new_id_starts_at_epoch_0_and_every_init_fences_the_producer_before() {
    let mut f = Fixture::default();
    let first = f.call(&init(None)).unwrap();
    assert_eq!((first.epoch, f.state()), (0, Empty));
    assert_eq!(f.call(&TransactionCall::Init { timeout_ms: 5, given: None }), Ok(next(first)));
    assert_eq!(f.row().timeout_ms, 5);
    let group = TransactionCall::AddGroup(first, "g".into());
    for call in [init(Some(first)), add(first, [0]), group, end(first, Abort, V1), end(first, Abort, V2)] {
        assert_eq!(f.repeat(&call), Err(Fenced), "{call:?}");
    }
}

#[test]
fn an_init_aborts_the_open_transaction_under_the_raised_epoch() {
    let (mut f, old) = Fixture::open(3);
    let Ok(Step::Write(row)) = step(f.row.as_ref(), &init(None), 9) else { panic!("a write") };
    assert_eq!((row.state, row.producer, row.marker, row.partitions.len()), (Ending(Abort), next(old), next(old), 1));
    f.row = Some(row);
    assert_eq!(step(f.row.as_ref(), &add(next(old), [0]), 9), Ok(Step::Finish));
    assert_eq!([V1, V2].map(|version| f.repeat(&end(old, Commit, version))), [Err(Fenced); 2]);
}

#[test]
fn a_repeated_init_with_a_given_epoch_gets_the_same_answer_until_a_transaction_begins() {
    let (mut f, old) = Fixture::open(3);
    assert_eq!([(); 3].map(|()| f.call(&init(Some(old)))), [Ok(next(old)); 3]);
    f.call(&add(next(old), [0])).unwrap();
    assert_eq!((f.repeat(&init(Some(old))), f.state()), (Err(Fenced), Open));
}

#[test]
fn a_producer_whose_id_has_expired_is_unknown_but_may_start_again() {
    let (mut f, old) = (Fixture::default(), ProducerEpoch { id: 77, epoch: 5 });
    assert_eq!([add(old, [0]), end(old, Abort, V2)].map(|call| f.repeat(&call)), [Err(UnknownProducer); 2]);
    let new = f.call(&init(Some(old))).unwrap();
    assert!(new.id != old.id && new.epoch == 0);
    assert_eq!(f.repeat(&init(Some(old))), Ok(new));
    let stranger = ProducerEpoch { id: 78, ..new };
    assert_eq!(
        [add(stranger, [0]), init(Some(stranger))].map(|call| f.repeat(&call)),
        [Err(UnknownProducer), Err(Fenced)]
    );
}

#[test]
fn an_init_needs_a_timeout_within_the_limit_and_both_or_none_of_id_and_epoch() {
    for timeout_ms in [i32::MIN, -1, 0, 1001, i32::MAX] {
        let refusal = InvalidTimeout { timeout_ms, timeout_max_ms: 1000 };
        assert_eq!(TransactionCall::init(timeout_ms, -1, -1, 1000), Err(refusal));
    }
    for (id, epoch) in [(-1, 0), (0, -1), (-2, -2)] {
        assert_eq!(TransactionCall::init(1, id, epoch, 1000), Err(InvalidProducer));
    }
    assert_eq!(TransactionCall::init(60_000, -1, -1, TIMEOUT_MS), Ok(init(None)));
    assert_eq!(TransactionCall::init(60_000, 0, 0, TIMEOUT_MS), Ok(init(Some(ProducerEpoch::default()))));
}

#[test]
fn an_id_has_1_to_255_characters() {
    let results = [0, 1, 255, 256].map(|count| check_id(&"é".repeat(count)));
    assert_eq!(results, [Err(InvalidId), Ok(()), Ok(()), Err(InvalidId)]);
}

#[test]
fn adding_begins_a_transaction_once_and_writes_only_what_is_new() {
    let (mut f, producer) = Fixture::open(0);
    f.call(&add(producer, [0, 1, 1])).unwrap();
    f.repeat(&add(producer, [1])).unwrap();
    assert_eq!((f.row().serial, f.row().partitions.len()), (1, 2));
    f.call(&end(producer, Commit, V1)).unwrap();
    f.call(&TransactionCall::AddGroup(producer, "g".into())).unwrap();
    assert_eq!((f.row().serial, f.state(), f.row().partitions.len()), (2, Open, 0));
}

#[test]
fn a_transaction_has_a_limit_of_partitions_and_of_groups() {
    let (mut f, producer) = Fixture::open(0);
    let limit = TRANSACTION_PARTITIONS_MAX as u32;
    f.call(&add(producer, 0..limit)).unwrap();
    assert_eq!(f.repeat(&add(producer, [0, limit])), Err(TooManyPartitions));
    f.call(&end(producer, Abort, V1)).unwrap();
    let group = |at: usize| TransactionCall::AddGroup(producer, at.to_string().into());
    assert!((0..TRANSACTION_GROUPS_MAX).all(|at| f.call(&group(at)).is_ok()));
    assert_eq!([0, TRANSACTION_GROUPS_MAX].map(|at| f.repeat(&group(at))), [Ok(producer), Err(TooManyGroups)]);
}

#[test]
fn offsets_need_an_added_group_before_version_5_and_add_it_from_then_on() {
    let (mut f, producer) = Fixture::open(0);
    let offsets = |version| TransactionCall::commit_offsets(producer, "g".into(), version);
    assert_eq!(f.repeat(&offsets(4)), Err(GroupNotAdded));
    f.call(&offsets(5)).unwrap();
    assert_eq!(f.repeat(&offsets(4)), Ok(producer));
    f.call(&end(producer, Commit, V1)).unwrap();
    assert_eq!(f.repeat(&offsets(4)), Err(GroupNotAdded));
}

#[test]
fn an_end_keeps_the_epoch_in_the_first_protocol_and_raises_it_in_the_second() {
    for (decision, other) in [(Commit, Abort), (Abort, Commit)] {
        for version in [V1, V2] {
            let (mut f, old) = Fixture::open(3);
            let new = if version == V1 { old } else { next(old) };
            assert_eq!(f.call(&end(old, decision, version)), Ok(new));
            assert_eq!((f.state(), f.row().marker), (Ended(decision), new));
            assert_eq!(f.repeat(&end(old, decision, version)), Ok(new));
            assert_eq!(f.repeat(&end(old, other, version)), Err(NotOpen));
        }
    }
}

#[test]
fn with_nothing_open_only_an_abort_of_the_second_protocol_succeeds() {
    let mut f = Fixture::default();
    let first = f.call(&init(None)).unwrap();
    for (decision, version) in [(Commit, V1), (Abort, V1), (Commit, V2)] {
        assert_eq!(f.repeat(&end(first, decision, version)), Err(NotOpen));
    }
    assert_eq!((f.call(&end(first, Abort, V2)), f.state()), (Ok(next(first)), Ended(Abort)));
    assert_eq!(f.repeat(&end(first, Abort, V2)), Ok(next(first)));
    let (mut f, old) = Fixture::open(0);
    let new = f.call(&end(old, Commit, V2)).unwrap();
    assert_eq!(f.repeat(&end(new, Commit, V2)), Err(NotOpen));
    assert_eq!(f.call(&end(new, Abort, V2)), Ok(next(new)));
}

#[test]
fn a_late_request_of_the_second_protocol_does_not_reach_the_next_transaction() {
    let (mut f, old) = Fixture::open(0);
    let new = f.call(&end(old, Commit, V2)).unwrap();
    assert_eq!(f.repeat(&TransactionCall::commit_offsets(old, "g".into(), 5)), Err(Fenced));
    f.call(&add(new, [0])).unwrap();
    assert_eq!((f.repeat(&end(old, Commit, V2)), f.state()), (Err(Fenced), Open));
}

#[test]
fn another_process_may_repeat_a_commit_in_the_first_protocol() {
    for version in [V1, V2] {
        let (mut f, saved) = Fixture::open(0);
        f.call(&end(saved, Commit, version)).unwrap();
        assert!(f.repeat(&end(saved, Commit, V1)).is_ok());
    }
}

#[test]
fn after_a_timeout_a_producer_never_commits_but_may_get_the_new_epoch() {
    for is_by_init in [true, false] {
        let (mut f, old) = Fixture::open(3);
        f.row().time_out();
        for call in [end(old, Commit, V1), end(old, Commit, V2), end(old, Abort, V1), add(old, [1])] {
            assert_eq!(f.repeat(&call), Err(Fenced), "{call:?}");
        }
        let recovery = if is_by_init { init(Some(old)) } else { end(old, Abort, V2) };
        assert_eq!([(); 2].map(|()| f.call(&recovery)), [Ok(next(old)); 2]);
        assert_eq!(f.repeat(&end(old, Commit, V2)), Err(Fenced));
        f.call(&init(None)).unwrap();
        assert_eq!(f.repeat(&recovery), Err(Fenced));
    }
}

#[test]
fn the_last_epoch_is_followed_by_a_new_producer_id_and_markers_keep_the_old_one() {
    let calls: [fn(ProducerEpoch) -> TransactionCall; 3] =
        [|old| init(Some(old)), |old| end(old, Abort, V2), |old| end(old, Commit, V2)];
    for (call, has_timed_out) in [(0, false), (1, false), (2, false), (0, true), (1, true)] {
        let (mut f, old) = Fixture::open(EPOCH_MAX);
        if has_timed_out {
            f.row().time_out();
            assert_eq!(f.repeat(&add(next(old), [0])), Err(Fenced));
        }
        let new = f.call(&calls[call](old)).unwrap();
        assert!(new.id != old.id && new.epoch == 0);
        assert_eq!(f.row().marker, ProducerEpoch { epoch: FENCING_EPOCH, ..old });
        assert_eq!(f.call(&calls[call](old)), Ok(new));
        assert_eq!(f.repeat(&add(old, [0])), Err(Fenced));
    }
    let (mut f, old) = Fixture::open(EPOCH_MAX);
    assert_eq!(f.call(&end(old, Commit, V1)), Ok(old));
    assert_eq!(f.call(&init(None)).map(|new| (new.id == old.id, new.epoch)), Ok((false, 0)));
}

#[test]
fn a_refusal_has_a_code_that_the_version_of_the_request_knows() {
    for (refusal, api, version, code) in [
        (Fenced, Api::InitProducerId, 3, 47),
        (Fenced, Api::InitProducerId, 4, 90),
        (Fenced, Api::AddPartitionsToTxn, 1, 47),
        (Fenced, Api::AddOffsetsToTxn, 2, 90),
        (Fenced, Api::EndTxn, 1, 47),
        (Fenced, Api::EndTxn, 2, 90),
        (Fenced, Api::TxnOffsetCommit, 5, 47),
        (GroupNotAdded, Api::TxnOffsetCommit, 3, 48),
        (GroupNotAdded, Api::TxnOffsetCommit, 4, 120),
        (TooManyGroups, Api::AddOffsetsToTxn, 3, 59),
        (TooManyPartitions, Api::AddPartitionsToTxn, 3, 59),
        (NotOpen, Api::EndTxn, 5, 48),
        (Doomed, Api::EndTxn, 3, 59),
        (Doomed, Api::EndTxn, 4, 120),
        (UnknownProducer, Api::EndTxn, 0, 49),
        (TooManyOpen, Api::AddPartitionsToTxn, 3, 51),
        (Busy, Api::TxnOffsetCommit, 3, 14),
    ] {
        assert_eq!(refusal.code(api, version).0, code, "{refusal:?} {api:?} {version}");
    }
}

#[test]
fn filters_may_name_all_states_of_apache_kafka() {
    assert_eq!([Open, Ending(Commit), Ended(Abort)].map(state_name), ["Ongoing", "PrepareCommit", "CompleteAbort"]);
    assert!(["Empty", "PrepareAbort", "CompleteCommit", "Dead"].into_iter().all(is_state_name));
    assert!(!is_state_name("ongoing"));
}

fn exchange(call: TransactionCall) -> Exchange {
    Exchange::new(TransactionalId { tenant: Default::default(), name: "tx".into() }, call, u64::MAX)
}

/// Lets an exchange read a row, and fail to replace it.
fn lose_a_race(exchange: &mut Exchange, row: Option<&TransactionRow>) {
    let write = exchange.advance(TransactionAnswer::Row(row.cloned()));
    let expect = row.map(|row| row.version);
    assert!(matches!(write, Next::Ask(TransactionRequest::Write(write)) if write.expect == expect));
    assert!(matches!(exchange.advance(TransactionAnswer::Conflict), Next::Ask(TransactionRequest::Read(_))));
}

#[test]
fn an_end_that_waits_while_its_client_goes_on_leaves_the_next_transaction_open() {
    let (mut f, producer) = Fixture::open(0);
    let mut slow = exchange(end(producer, Commit, V1));
    lose_a_race(&mut slow, f.row.as_ref());
    f.call(&end(producer, Commit, V1)).unwrap();
    f.call(&add(producer, [0])).unwrap();
    assert!(matches!(slow.advance(TransactionAnswer::Row(f.row)), Next::Done(Err(NotOpen))));
}

#[test]
fn a_cached_row_neither_accepts_nor_refuses_a_call() {
    let (mut f, producer) = Fixture::open(0);
    f.call(&end(producer, Commit, V1)).unwrap();
    for decision in [Commit, Abort] {
        let next = exchange(end(producer, decision, V1)).advance(TransactionAnswer::Cached(f.row().clone()));
        assert!(matches!(next, Next::Ask(TransactionRequest::Read(_))));
    }
}

#[test]
fn an_end_that_was_planned_on_a_stale_row_leaves_the_next_transaction_to_a_retry() {
    let (mut f, producer) = Fixture::open(0);
    let mut slow = exchange(end(producer, Commit, V1));
    let next = slow.advance(TransactionAnswer::Cached(f.row().clone()));
    assert!(matches!(next, Next::Ask(TransactionRequest::Write(_))));
    f.call(&end(producer, Commit, V1)).unwrap();
    f.call(&add(producer, [0])).unwrap();
    assert!(matches!(slow.advance(TransactionAnswer::Conflict), Next::Ask(TransactionRequest::Read(_))));
    assert!(matches!(slow.advance(TransactionAnswer::Row(f.row)), Next::Done(Err(Busy))));
}

#[test]
fn an_abort_of_the_second_protocol_ends_a_transaction_that_a_batch_begins_meanwhile() {
    let mut f = Fixture::default();
    let producer = f.call(&init(None)).unwrap();
    let mut abort = exchange(end(producer, Abort, V2));
    lose_a_race(&mut abort, f.row.as_ref());
    f.row().begin();
    let next = abort.advance(TransactionAnswer::Row(f.row));
    assert!(matches!(next, Next::Ask(TransactionRequest::Write(write)) if write.row.state == Ending(Abort)));
}

#[test]
fn a_doomed_transaction_takes_offsets_and_its_commit_is_only_refused_by_storage() {
    let (mut f, producer) = Fixture::open(0);
    let doomed = TransactionAnswer::Doomed(f.row().clone());
    let mut check = exchange(TransactionCall::CheckGroup(producer, "forgotten".into()));
    assert!(matches!(check.advance(doomed.clone()), Next::Done(Ok(_))));
    let mut commit = exchange(end(producer, Commit, V1));
    assert!(matches!(commit.advance(doomed.clone()), Next::Ask(TransactionRequest::Write(_))));
    assert!(matches!(commit.advance(doomed), Next::Done(Err(Doomed))));
}

#[test]
fn a_call_that_loses_every_race_tells_the_client_to_try_again() {
    let mut unlucky = exchange(init(None));
    (0..31).for_each(|_| lose_a_race(&mut unlucky, None));
    assert!(matches!(unlucky.advance(TransactionAnswer::Row(None)), Next::Done(Err(Busy))));
}
