//! Fetch: reads batches, or waits for them.
//!
//! The shard's copies of the topics say which partitions have something new. Only those are read from storage, so a
//! fetch that waits costs it nothing. For a reader of committed records, nothing is new behind the last stable offset.

mod epochs;
mod idle;

use std::{
    mem,
    ops::RangeInclusive,
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use queen_auth::{Protocol, Quota, Resource, ResourceType};
use queen_coop as coop;
use queen_kafka::{
    session::{FetchPartition, FetchSet, FetchTopic, positions_hash},
    topic::Topic,
};
use queen_model::kafka::{
    batch::RecordBatch,
    request::{ConsumeEntry, PartitionBatches, Watermarks},
};
use queen_runtime as rt;
use queen_wire::kafka::{
    ErrorCode, Records, ResponseBody, append_fetch_response,
    fetch::{Request, Response, ResponsePartition, ResponseTopic},
};

pub(in crate::kafka) use self::idle::IdleFetch;
use super::{BUDGET_PAUSE, Call, Frame, Host, UNCHARGED_BYTES, pacing, produce::code_of, reads_committed};
use crate::{
    kafka::{
        Authority, Limit,
        client::Wait,
        storage::{Cause, Refusal},
        throttle,
        topics::{Freshness, TopicCopy, until_changed},
    },
    net::budget::Charge,
};

pub(super) const WAIT_MAX_MS: i32 = 30_000;

/// The maximum size of the batches in a response. The first batch is sent whatever its size.
pub(super) const RESPONSE_BYTES_MAX: i32 = 32 * 1024 * 1024;

/// The maximum number of partitions that one fetch reads, because storage holds them in memory meanwhile.
const READS_MAX: usize = 4096;

/// How often a fetch that waits checks that its client may still read its topics.
const RIGHTS_CHECK: Duration = Duration::from_secs(1);

/// One look at the partitions of a fetch.
#[derive(Default)]
struct Round {
    reads_committed: bool,
    /// One for each partition, in the order of the set.
    results: Vec<Result<PartitionBatches, ErrorCode>>,
    /// The partitions that have to be read.
    reads: Vec<Read>,
    /// The topics, with the versions that the results rest on.
    seen: Vec<(Rc<TopicCopy>, u64)>,
    bytes: usize,
    /// Whether waiting cannot improve the response: it has an error, or no room for more.
    is_final: bool,
    /// Whether there are records that storage does not hand out for now. They may come without a change of their topic.
    is_withheld: bool,
    /// The place of the first partition, in the order of their turns, that has batches.
    first_served: Option<usize>,
}

/// A partition that may have something new.
struct Read {
    turn: u64,
    /// Its place in the results.
    place: usize,
    entry: ConsumeEntry,
}

/// Batches are paid for after they are sent: the next fetch is empty, and has the throttle time.
pub(super) async fn serve(call: Call<'_, impl Host>, request: Request<'_>, quota: Option<Quota>) -> Frame {
    let quota = quota.map(|quota| quota.with_share(Protocol::Kafka));
    let owed_ms = quota.as_ref().map_or(0, |quota| quota.charge(0, call.kafka.host.now_ms()));
    if let pause_ms @ 1.. = throttle::pause(call.client, Limit::ConsumerQuota, owed_ms) {
        return serve_throttled(call, request, pause_ms).await;
    }
    let allowed_bytes = quota.as_ref().map_or(u64::MAX, Quota::response_bytes_max);
    let [min_bytes, max_bytes] = [request.min_bytes, request.max_bytes]
        .map(|bytes| allowed_bytes.min(bytes.clamp(0, RESPONSE_BYTES_MAX) as u64) as usize);
    let wait = Duration::from_millis(if min_bytes == 0 { 0 } else { request.max_wait_ms.clamp(0, WAIT_MAX_MS) as u64 });
    let (deadline, named) = (Instant::now() + wait, count_parts(&request));
    let positions_hash = pacing::sliced(named, || positions_hash(&request)).await;
    let reads_committed = reads_committed(request.isolation_level);
    let is_refused = call.client.has_missed_a_hang();
    let mut idle = IdleFetch::take(call, reads_committed).filter(|_| !wait.is_zero() && !is_refused);
    if let Some(idle) = idle.take_if(|idle| positions_hash.is_some() && idle.positions_hash == positions_hash)
        && !has_changed(call, &idle.seen, deadline).await
    {
        let frame = idle.repeat(call.correlation_id);
        idle.keep(call);
        return frame;
    }
    let only_waits = request.topics.is_empty() && request.forgotten_topics_data.is_empty();
    let mut set = match take_set(call, request, named).await {
        Ok(set) => set,
        Err(error_code) => return call.frame(&Response { error_code, ..Response::default() }),
    };
    let session_id = set.session_id;
    let mut round = match idle.filter(|idle| only_waits && session_id != 0 && idle.session_id == session_id) {
        // A round without results reports no partition.
        Some(idle) if !has_changed(call, &idle.seen, deadline).await => Round { seen: idle.seen, ..Round::default() },
        _ if is_refused => {
            let refusals =
                set.topics.iter().flat_map(|topic| &topic.partitions).map(|_| Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
            Round { results: pacing::collect(refusals).await, is_final: true, ..Round::default() }
        }
        _ => gather(call, &set, reads_committed, min_bytes..=max_bytes, deadline).await,
    };
    let charge = round.fit_to_budget(call).await;
    if round.bytes > 0 {
        set.move_to_back(round.results.iter().map(has_batches));
    }
    if let Some(quota) = quota {
        let bytes: usize = round.results.iter().flatten().map(size_bytes).sum();
        quota.charge(bytes as u64, call.kafka.host.now_ms());
    }
    let chunks = respond(call, set, round.results).await;
    if round.bytes == 0 && !round.is_withheld && !round.is_final && !wait.is_zero() {
        let (version, response) = (call.version, chunks[0].clone());
        IdleFetch { seen: round.seen, session_id, positions_hash, version, reads_committed, response }.keep(call);
    }
    Frame { chunks, charge }
}

/// Answers without partitions. A session goes on, but none begins.
async fn serve_throttled(call: Call<'_, impl Host>, request: Request<'_>, pause_ms: u32) -> Frame {
    call.client.throttle.asked_ms.set(pause_ms);
    // The positions in the session may move.
    call.client.idle_fetch.take();
    let (is_incremental, named) = (request.session_epoch > 0, count_parts(&request));
    let response = Response { throttle_time_ms: call.throttle_time_ms(), ..Response::default() };
    match take_set(call, request, named).await {
        Ok(set) if is_incremental => Frame { chunks: respond(call, set, Vec::new()).await, charge: None },
        Ok(_) => call.frame(&response),
        Err(error_code) => call.frame(&Response { error_code, ..response }),
    }
}

fn count_parts(request: &Request<'_>) -> usize {
    request.topics.iter().map(|topic| 1 + topic.partitions.len()).sum()
}

/// The partitions that a request means, of which it has `named` some.
async fn take_set(call: Call<'_, impl Host>, request: Request<'_>, named: usize) -> Result<FetchSet, ErrorCode> {
    let (mut sessions, version) = (call.client.with_sessions(|sessions, _| mem::take(sessions)), call.version);
    let new_id = || ((rt::random::number() >> 33) as i32).max(1);
    let parts = if named == 0 { 0 } else { named.max(sessions.size()) };
    let set = pacing::sliced(parts, || sessions.take(request, version, new_id)).await;
    call.client.with_sessions(|others, _| *others = sessions);
    set
}

/// Looks at the partitions until they have enough bytes, or the time is over.
async fn gather(
    call: Call<'_, impl Host>,
    set: &FetchSet,
    reads_committed: bool,
    bytes: RangeInclusive<usize>,
    deadline: Instant,
) -> Round {
    // A fetch that does not wait would miss an update that is on its way.
    let freshness = if Instant::now() < deadline { Freshness::Followed } else { Freshness::Watermarks };
    loop {
        let mut round = Round { reads_committed, ..Round::default() };
        call.prepare_topics(set.topics.iter().map(|topic| topic.topic.clone())).await;
        for topic in &set.topics {
            round.add_topic(call, topic, freshness).await;
        }
        call.store_uses(round.seen.iter().map(|(copy, _)| copy)).await;
        round.read(call, *bytes.end()).await;
        // The read may have found records that were written after a revocation.
        if round.bytes > 0 && is_revoked(call, &round.seen).await {
            continue;
        }
        round.is_final |= round.results.is_empty();
        let is_over = Instant::now() >= deadline || call.client.is_leaving.get();
        if round.is_final || round.bytes >= *bytes.start() || is_over {
            return round;
        }
        // Batches that wait for more count as unsent, and leave half of that budget to responses.
        let unsent = call.kafka.host.unsent();
        let held = (round.bytes > UNCHARGED_BYTES).then(|| unsent.charge_within_half(round.bytes));
        if matches!(held, Some(None)) || !has_changed(call, &round.seen, deadline).await {
            return round;
        }
    }
}

/// Waits for a change of these topics, or of the right to read them. Returns `false` if there is none by the deadline, or
/// the connection ends.
async fn has_changed(call: Call<'_, impl Host>, seen: &[(Rc<TopicCopy>, u64)], deadline: Instant) -> bool {
    let step = if matches!(call.client.authority(), Authority::Roles) { Duration::MAX } else { RIGHTS_CHECK };
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let changed = rt::timeout(left.min(step), until_changed(seen));
        let Some(changed) = call.client.waiting(Wait::Wished, call.client.unless_leaving(changed)).await else {
            return false;
        };
        if changed.is_some() || is_revoked(call, seen).await {
            return true;
        }
        if left <= step {
            return false;
        }
    }
}

/// Whether the client may no longer read one of these topics. A facade that cannot ask goes by the last verdicts.
async fn is_revoked(call: Call<'_, impl Host>, seen: &[(Rc<TopicCopy>, u64)]) -> bool {
    if matches!(call.client.authority(), Authority::Roles) {
        return false;
    }
    let names = pacing::collect(seen.iter().map(|(copy, _)| copy.name())).await;
    let verdicts = call.allows_each(ResourceType::Topic, names.iter().map(|name| &**name)).await;
    verdicts.is_ok_and(|verdicts| verdicts.contains(&false))
}

impl Round {
    /// Looks at the watermarks of a topic's partitions.
    async fn add_topic(
        &mut self,
        call: Call<'_, impl Host>,
        FetchTopic { topic, partitions }: &FetchTopic,
        freshness: Freshness,
    ) {
        let index_max = partitions.iter().map(|partition| partition.request.partition).max();
        let copy = call.topic_with(topic, index_max, freshness).await.map_err(|error| match error.code {
            // Being throttled is no error. The client is told neither of records nor of watermarks.
            ErrorCode::NOT_LEADER_OR_FOLLOWER if call.throttle_time_ms() > 0 => ErrorCode::NONE,
            code => code,
        });
        // The version from before the first look, so that a change during a pause ends the wait.
        self.seen.extend(copy.iter().map(|copy| (Rc::clone(copy), copy.get().version)));
        self.results.reserve(partitions.len());
        for partition in partitions {
            pacing::next_part().await;
            let result = match &copy {
                Ok(copy) => self.look_at(&copy.get(), partition),
                Err(code) => Err(*code),
            };
            self.is_final |= result.is_err();
            self.results.push(result.map(|watermarks| PartitionBatches { watermarks, ..PartitionBatches::default() }));
        }
    }

    fn look_at(&mut self, topic: &Topic, partition: &FetchPartition) -> Result<Watermarks, ErrorCode> {
        let request = &partition.request;
        let index = topic.index(request.partition)?;
        topic.check_leader_epoch(index, request.current_leader_epoch)?;
        let offset = u64::try_from(request.fetch_offset).map_err(|_| ErrorCode::OFFSET_OUT_OF_RANGE)?;
        let watermarks = topic.watermarks(index);
        let consumer = epochs::consumer_of(request, topic, index, self.reads_committed);
        let Watermarks { high, stable, .. } = watermarks;
        let end = if self.reads_committed { stable } else { high };
        // The copy may be behind, so only storage can say that an offset is too high.
        if !(end..=high).contains(&offset) || epochs::may_have_diverged(&consumer, topic, index, offset, high) {
            let max_bytes = request.partition_max_bytes.max(0) as usize;
            let entry = ConsumeEntry { from: topic.partition(index), offset, max_bytes, consumer };
            self.reads.push(Read { turn: partition.turn(), place: self.results.len(), entry });
        }
        Ok(watermarks)
    }

    /// Reads the partitions that have something new, in the order of their turns.
    async fn read(&mut self, call: Call<'_, impl Host>, max_bytes: usize) {
        if self.reads.is_empty() {
            return;
        }
        for (copy, _) in &self.seen {
            pacing::next_part().await;
            if call.require(Resource::Topic(&copy.name())).is_err() {
                self.is_final = true;
                return;
            }
        }
        let (storage, reads) = (call.kafka.storage(), &mut self.reads);
        if reads.len() > READS_MAX {
            self.is_final = true;
            let keep_first = || {
                reads.select_nth_unstable_by_key(READS_MAX, |read| {
                    coop::spend_bytes(size_of::<u64>());
                    read.turn
                });
                reads.drain(READS_MAX..).for_each(|_| pacing::count_part());
            };
            pacing::sliced(READS_MAX, keep_first).await;
        }
        reads.sort_unstable_by_key(|read| read.turn);
        let (places, entries): (Vec<_>, _) = self.reads.drain(..).map(|read| (read.place, read.entry)).unzip();
        let results = match call.client.deliveries.read(storage, &call.credential(), entries, max_bytes).await {
            Ok(results) => results.into_iter().map(|result| result.map_err(code_of)).collect(),
            Err(Refusal { cause: Cause::Maintenance, .. }) => {
                self.is_withheld = true;
                return;
            }
            Err(refusal @ Refusal { cause: Cause::Throttled { .. }, .. }) => {
                call.note_throttle(&refusal);
                self.is_final = true;
                return;
            }
            Err(refusal) => vec![Err(call.refused(refusal).code); places.len()],
        };
        for (place, result) in places.into_iter().zip(results) {
            self.is_final |= !result.as_ref().is_ok_and(|batches| batches.is_complete);
            if let Ok(batches) = &result
                && !batches.slices.is_empty()
            {
                self.bytes += size_bytes(batches);
                self.first_served.get_or_insert(place);
            }
            self.results[place] = result;
        }
    }

    /// Charges the batches to the node's budget for unsent responses. If that has no room for them, the response is delayed
    /// and keeps only the first batch, if there is room for that.
    async fn fit_to_budget(&mut self, call: Call<'_, impl Host>) -> Option<Charge> {
        let charge = |bytes| (bytes > UNCHARGED_BYTES).then(|| call.kafka.host.unsent().charge(bytes));
        let charged = charge(self.bytes);
        if !matches!(charged, Some(None)) {
            return charged.flatten();
        }
        let mut kept = None;
        for (place, result) in self.results.iter_mut().enumerate() {
            let Ok(PartitionBatches { slices, .. }) = result else { continue };
            let first = slices.drain(..).next().filter(|_| self.first_served == Some(place));
            if let Some(mut first) = first {
                let batch = RecordBatch::first(&first).expect("slices are whole batches").bytes();
                let batch_bytes = batch.len();
                // A small part must not keep a large buffer.
                first = if batch_bytes < first.len() / 2 {
                    Bytes::copy_from_slice(batch)
                } else {
                    first.slice(..batch_bytes)
                };
                let charged = charge(first.len());
                slices.extend((!matches!(charged, Some(None))).then_some(first));
                kept = charged.flatten();
            }
        }
        call.client.pause(BUDGET_PAUSE).await;
        kept
    }
}

fn has_batches(result: &Result<PartitionBatches, ErrorCode>) -> bool {
    result.as_ref().is_ok_and(|batches| !batches.slices.is_empty())
}

fn size_bytes(batches: &PartitionBatches) -> usize {
    batches.slices.iter().map(Bytes::len).sum()
}

/// The chunks of the response: its encoded fields, and between them the batches as the cache has them.
async fn respond(
    call: Call<'_, impl Host>,
    mut set: FetchSet,
    results: Vec<Result<PartitionBatches, ErrorCode>>,
) -> Vec<Bytes> {
    let (mut results, mut responses, mut records) = (results.into_iter(), Vec::new(), Vec::new());
    for topic in &mut set.topics {
        let mut partitions = Vec::with_capacity(if set.session_id == 0 { topic.partitions.len() } else { 0 });
        for (partition, result) in topic.partitions.iter_mut().zip(&mut results) {
            pacing::next_part().await;
            let has_changed = partition.report(result.as_ref().ok().map(|batches| batches.watermarks));
            let has_batches = has_batches(&result);
            if has_changed || has_batches || result.as_ref().is_ok_and(|batches| batches.divergence.is_some()) {
                partitions.push(describe(call, partition.request.partition, &result));
            }
            if has_batches {
                records.extend(result.map(|batches| batches.slices));
            }
        }
        if !partitions.is_empty() {
            let (name, topic_id) = topic.topic.fields();
            responses.push(ResponseTopic { topic: name.to_owned().into(), topic_id, partitions });
        }
    }
    let session_id = call.client.with_sessions(|sessions, room| sessions.put_back(set, room));
    let bytes = responses.iter().map(|topic| 64 + 48 * topic.partitions.len()).sum();
    let response = Response { throttle_time_ms: call.throttle_time_ms(), session_id, responses, ..Response::default() };
    encode(call, &response, bytes, records).await
}

/// Encodes a response whose fields take about `bytes`, and puts these batches in the places of its external records.
pub(super) async fn encode<'a>(
    call: Call<'_, impl Host>,
    response: &impl ResponseBody<'a>,
    bytes: usize,
    records: Vec<Vec<Bytes>>,
) -> Vec<Bytes> {
    let (mut fields, Call { version, correlation_id, .. }) = (Vec::with_capacity(bytes), call);
    let encode = || append_fetch_response(&mut fields, version, correlation_id, response);
    let gaps = rt::sliced(bytes / coop::UNIT_BYTES, encode).await;
    let (fields, mut chunks, mut start) = (Bytes::from(fields), Vec::new(), 0);
    for (gap, slices) in gaps.into_iter().zip(records) {
        chunks.push(fields.slice(start..gap));
        chunks.extend(slices);
        start = gap;
    }
    chunks.push(fields.slice(start..));
    chunks
}

fn describe(
    call: Call<'_, impl Host>,
    partition_index: i32,
    result: &Result<PartitionBatches, ErrorCode>,
) -> ResponsePartition<'static> {
    let mut response = ResponsePartition { partition_index, high_watermark: -1, ..ResponsePartition::default() };
    match result {
        Ok(batches) => {
            response.high_watermark = batches.watermarks.high.cast_signed();
            response.last_stable_offset = batches.watermarks.stable.cast_signed();
            response.log_start_offset = batches.watermarks.log_start.cast_signed();
            response.diverging_epoch = epochs::diverging_epoch(batches.divergence);
            if let bytes @ 1.. = size_bytes(batches) {
                call.kafka.counters.borrow_mut().fetched_bytes += bytes as u64;
                response.records = Records::External(bytes);
            }
        }
        Err(ErrorCode::NONE) => {}
        Err(code) => {
            call.count_error(*code);
            response.error_code = *code;
        }
    }
    response
}
