//! Takes the acks and the claim of one request to storage, and collects what becomes of each partition.
//!
//! Acks go with a claim that does not wait. A wait is a call of its own, so that a stop can end it and still report them.

use std::{collections::BTreeMap, future::pending, rc::Rc};

use bytes::Bytes;
use futures_util::FutureExt;
use queen_auth::Resource;
use queen_kafka::{
    KafkaError,
    share_session::{partition_key, read_acks},
    topic::TopicRef,
};
use queen_model::{
    id::{QueueId, Uuid},
    kafka::{
        convert::QUICK_BYTES,
        epochs::LeaderEpochs,
        request::{PartitionError, PartitionKey, TopicPartition},
        share::{self, Acquired, Part, SettleError, ShareAnswer, ShareRequest, ShareSettle, TopicClaim},
    },
};
use queen_runtime as rt;
use queen_wire::kafka::{
    ErrorCode,
    share_fetch::{AcquiredRecords, RequestPartition, RequestTopic},
};

use crate::{
    kafka::{
        Host,
        client::Wait,
        handlers::{BUDGET_PAUSE, Call, UNCHARGED_BYTES},
        pacing,
        share_sessions::Member,
        storage::{Refusal, Storage},
        topics::{Freshness, TopicCopy},
    },
    net::budget::Charge,
};

/// How long a fetch waits if other partitions of its session have yet to get their turn.
const PARTIAL_WAIT_MAX_MS: u64 = 50;

/// The code for a failure of storage. Clients send the acks again, which they would drop for a leader's error.
const STORAGE_FAILED: ErrorCode = ErrorCode::KAFKA_STORAGE_ERROR;

/// The limits of a claim. The default claims nothing.
#[derive(Clone, Copy, Default)]
pub(super) struct Wanted {
    pub(super) records: u32,
    pub(super) bytes: usize,
    pub(super) wait_ms: u64,
}

/// What a response says about a partition.
#[derive(Default)]
pub(super) struct Outcome {
    has_acks: bool,
    pub(super) ack_error: KafkaError,
    pub(super) fetch_error: ErrorCode,
    pub(super) batches: Vec<Bytes>,
    pub(super) acquired: Vec<AcquiredRecords>,
}

/// Those of the partitions that a request names, and of the others that have records or an error.
pub(super) type Outcomes = BTreeMap<PartitionKey, Outcome>;

/// The calls of storage for one request.
pub(super) struct Exchange<'c, H: Host> {
    call: Call<'c, H>,
    member: &'c Member,
    wanted: Wanted,
    /// By their topic ids, which sessions and outcomes use too. Storage knows them by the ids of their queues.
    topics: BTreeMap<Uuid, Result<Rc<TopicCopy>, ErrorCode>>,
    topic_ids: BTreeMap<QueueId, Uuid>,
    /// Where it has yet to claim. One of these is empty.
    claims: Vec<TopicPartition>,
    topic_claims: Vec<TopicClaim>,
    outcomes: Outcomes,
    /// What its records hold of the budget for unsent responses, until they are encoded.
    charge: Option<Charge>,
}

impl<'c, H: Host> Exchange<'c, H> {
    pub(super) async fn new(call: Call<'c, H>, member: &'c Member, wanted: Wanted) -> Self {
        let (topics, topic_ids, claims, topic_claims, outcomes, charge) = Default::default();
        let mut exchange = Self { call, member, wanted, topics, topic_ids, claims, topic_claims, outcomes, charge };
        if wanted.records > 0 && !exchange.choose_topics().await {
            exchange.choose_claims().await;
        }
        exchange
    }

    /// Returns `false` if it has to name partitions, which it also does to report their errors.
    async fn choose_topics(&mut self) -> bool {
        for (key, indexes) in self.member.next_topics() {
            pacing::next_part().await;
            let Ok(first) = partition_of(&self.topic(key.topic, None).await, key) else {
                self.topic_claims.clear();
                break;
            };
            self.topic_claims.push(TopicClaim { first, indexes });
        }
        !self.topic_claims.is_empty()
    }

    async fn choose_claims(&mut self) {
        let (keys, are_all) = self.member.next_partitions();
        if let Some(&last) = keys.last().filter(|_| !are_all) {
            self.member.rotate_past(last);
            self.wanted.wait_ms = self.wanted.wait_ms.min(PARTIAL_WAIT_MAX_MS);
        }
        self.claims.reserve(keys.len());
        for keys in keys.chunk_by(|one, next| one.topic == next.topic) {
            let topic = self.topic(keys[0].topic, keys.iter().map(|key| key.index.cast_signed()).max()).await;
            for &key in keys {
                pacing::next_part().await;
                match partition_of(&topic, key) {
                    Ok(partition) => self.claims.push(partition),
                    Err(code) => self.outcome(key).fetch_error = code,
                }
            }
        }
    }

    /// Finds a topic that the client may read.
    async fn topic(&mut self, id: Uuid, index_max: Option<i32>) -> Result<Rc<TopicCopy>, ErrorCode> {
        if !self.topics.contains_key(&id) {
            let found = self.call.topic_with(&TopicRef::Id(id), index_max, Freshness::Cached).await;
            if let Ok(copy) = &found {
                self.call.store_use(copy).await;
                self.topic_ids.insert(copy.get().row.queue.id, id);
            }
            self.topics.insert(id, found.map_err(|error| error.code));
        }
        self.topics[&id].clone()
    }

    /// The key by which the client knows a partition of storage.
    fn key_for_client(&self, key: PartitionKey) -> PartitionKey {
        PartitionKey { topic: self.topic_ids[&key.topic], ..key }
    }

    async fn share(&self, request: ShareRequest) -> Result<ShareAnswer, Refusal> {
        for copy in self.topics.values().flatten() {
            self.call.require(Resource::Topic(&copy.name()))?;
            pacing::next_part().await;
        }
        let leaving = self.call.client.unless_leaving(pending::<()>()).map(drop);
        self.call.storage_for(Resource::Group(&request.group))?.share(request, leaving).await
    }

    fn outcome(&mut self, key: PartitionKey) -> &mut Outcome {
        self.outcomes.entry(key).or_default()
    }

    /// Applies the acks of a request, if it has any, and claims in the same commit.
    pub(super) async fn settle(&mut self, topics: &[RequestTopic], may_renew: bool) {
        let mut settles = BTreeMap::new();
        for RequestTopic { topic_id, partitions } in topics {
            for RequestPartition { partition_index, acknowledgement_batches: batches } in partitions {
                pacing::next_part().await;
                let key = partition_key(*topic_id, *partition_index);
                let is_repeated = self.outcome(key).has_acks;
                if batches.is_empty() {
                    continue;
                }
                self.outcome(key).has_acks = true;
                let types = batches.iter().map(|batch| batch.acknowledge_types.len()).sum();
                let mut acks = pacing::sliced(types, || read_acks(batches, may_renew)).await;
                if is_repeated {
                    settles.remove(&key);
                    acks = Err(KafkaError::new(ErrorCode::INVALID_REQUEST, "The partition is acknowledged twice"));
                }
                match (partition_of(&self.topic(key.topic, None).await, key), acks) {
                    (Ok(of), Ok(acks)) => drop(settles.insert(key, ShareSettle { of, acks, releases_rest: false })),
                    (Err(code), _) => self.outcome(key).ack_error = code.into(),
                    (_, Err(error)) => self.outcome(key).ack_error = error,
                }
            }
        }
        if settles.is_empty() {
            return;
        }
        let keys = pacing::collect(settles.keys().copied()).await;
        let request = self.request(pacing::collect(settles.into_values()).await, 0);
        let answer = self.share(request).await;
        for (at, key) in keys.into_iter().enumerate() {
            pacing::next_part().await;
            self.outcome(key).ack_error = match answer.as_ref().map(|answer| answer.settled[at]) {
                Ok(Ok(())) => continue,
                Ok(Err(SettleError::NotHeld)) => KafkaError::new(
                    ErrorCode::INVALID_RECORD_STATE,
                    "The member does not hold one of the records: it is finished, or its lock has expired",
                ),
                Ok(Err(SettleError::Partition(error))) => code_of(error).into(),
                Err(refusal) => KafkaError::new(STORAGE_FAILED, &refusal.message),
            };
        }
        self.take_claimed(answer).await;
    }

    /// Claims, unless the acks have brought records. A stop ends the wait, but what is claimed by then is still sent.
    pub(super) async fn wait_for_records(&mut self) {
        let client = self.call.client;
        if !self.claims.is_empty() || !self.topic_claims.is_empty() {
            let claimed = self.share(self.request(Vec::new(), self.wanted.wait_ms));
            let wait = if self.wanted.wait_ms > 0 { Wait::Wished } else { client.wait.get() };
            let answer = client.waiting(wait, claimed).await;
            if answer.is_ok() || !client.is_leaving.get() {
                self.take_claimed(answer).await;
            }
        }
        let outcomes = || self.outcomes.values();
        if outcomes().all(|it| it.fetch_error == ErrorCode::NONE) {
            self.member.note_empty(self.claims.len()).await;
        } else if outcomes().all(|it| it.acquired.is_empty()) {
            // Clients fetch again at once.
            client.pause(BUDGET_PAUSE).await;
        }
    }

    pub(super) fn into_outcomes(self) -> Outcomes {
        self.outcomes
    }

    fn request(&self, settles: Vec<ShareSettle>, wait_ms: u64) -> ShareRequest {
        let Wanted { records: records_max, bytes: bytes_max, .. } = self.wanted;
        let (claims, topics) = (self.claims.clone(), self.topic_claims.clone());
        ShareRequest { claims, topics, records_max, bytes_max, wait_ms, ..self.member.request(settles) }
    }

    async fn take_claimed(&mut self, answer: Result<ShareAnswer, Refusal>) {
        let Ok(ShareAnswer { claimed, bytes, .. }) = answer else {
            let of_topics = std::mem::take(&mut self.topic_claims).into_iter().map(|topic| topic.first);
            for partition in of_topics.chain(std::mem::take(&mut self.claims)) {
                pacing::next_part().await;
                self.outcome(self.key_for_client(partition.key)).fetch_error = STORAGE_FAILED;
            }
            return;
        };
        if !claimed.is_empty() {
            self.claims.clear();
            self.topic_claims.clear();
        }
        self.charge = (bytes > UNCHARGED_BYTES).then(|| self.call.kafka.host.unsent().charge_anyway(bytes));
        let mut revoked = Vec::new();
        for (key, result) in claimed {
            pacing::next_part().await;
            let key = self.key_for_client(key);
            self.member.rotate_past(key);
            let topic = self.topics[&key.topic].clone().expect("it has claims");
            // The records may have been written after a revocation.
            let may_read = self.call.allows(Resource::Topic(&topic.name()))
                && self.call.allows(Resource::Group(&self.member.group.name));
            match result {
                Ok(acquired) if may_read => self.add_records(key, &topic, acquired).await,
                Ok(_) => revoked.push(key),
                Err(error) => self.outcome(key).fetch_error = code_of(error),
            }
        }
        if !revoked.is_empty() {
            revoked.iter().for_each(|&key| self.outcome(key).fetch_error = ErrorCode::TOPIC_AUTHORIZATION_FAILED);
            Box::pin(self.member.release(self.call.kafka, &revoked, None)).await;
        }
    }

    async fn add_records(&mut self, key: PartitionKey, topic: &TopicCopy, acquired: Vec<Acquired>) {
        let runs = acquired.chunk_by(|one, next| (one.slice.to, one.delivery) == (next.slice.from, next.delivery));
        self.outcome(key).acquired.extend(runs.map(|run| AcquiredRecords {
            first_offset: run[0].slice.from.cast_signed(),
            last_offset: run[run.len() - 1].slice.to.cast_signed() - 1,
            delivery_count: i16::try_from(run[0].delivery).unwrap_or(i16::MAX),
        }));
        let (epochs, open_batches) = (topic.get().epochs(key.index), &self.call.kafka.shared().open_batches);
        for part in share::parts(&acquired) {
            pacing::next_part().await;
            let batch = match part {
                Part::Batch(stored, offsets) => open_batches.cut(key, stored, offsets).await,
                Part::Messages(messages) => render(messages.clone(), epochs.clone()).await,
            };
            self.outcome(key).batches.push(batch);
        }
    }
}

async fn render(messages: Acquired, epochs: LeaderEpochs) -> Bytes {
    if messages.stored_bytes() > QUICK_BYTES {
        return rt::offload(move || messages.render(&epochs)).await;
    }
    queen_coop::spend_bytes(messages.stored_bytes());
    messages.render(&epochs)
}

fn partition_of(topic: &Result<Rc<TopicCopy>, ErrorCode>, key: PartitionKey) -> Result<TopicPartition, ErrorCode> {
    let topic = topic.as_ref().map_err(|code| *code)?.get();
    Ok(topic.partition(topic.index(key.index.cast_signed())?))
}

fn code_of(error: PartitionError) -> ErrorCode {
    if error == PartitionError::UnknownTopic { ErrorCode::UNKNOWN_TOPIC_ID } else { STORAGE_FAILED }
}
