//! The Kafka protocol at one broker.
//!
//! A queue is a topic. A push is an uncompressed Produce with `acks=all` and without idempotence. A pop is a Fetch of
//! all partitions that the broker leads, without a session. There are no consumer groups: the client keeps its own
//! offsets, starting at 0.

use std::{
    borrow::Cow,
    cell::RefCell,
    collections::VecDeque,
    rc::Rc,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use queen_model::kafka::batch::{BatchRecord, BatchWriter, RecordBatch};
use queen_wire::kafka::{
    self, Api, ErrorCode, Records, RequestBody, ResponseBody, api_versions, create_topics, delete_topics, fetch,
    incremental_alter_configs, list_offsets, metadata, produce, sasl_authenticate, sasl_handshake,
};

use super::{
    AnswerCount, Batch, Client, Destination, Driver, Event, OverflowPolicy, ProtocolError, Reason, Source,
    missing_right,
    sasl::{Login, Step},
};
use crate::{
    leaders::{Leaders, Metadata},
    plan::{Plan, TopicConfigs},
};

/// Timeouts and sizes are the defaults of Apache Kafka and its Java client.
const TIMEOUT_MS: i32 = 30_000;
const FRAME_BYTES_MAX: usize = 100 << 20;
const FETCH_BYTES_MAX: i32 = 50 << 20;
const PARTITION_FETCH_BYTES_MAX: i32 = 1 << 20;
/// It applies in a cluster, where a fetch has to pick up the partitions that move to its broker.
const FETCH_WAIT_MAX_MS: u64 = 500;

/// The errors after which Kafka's clients look for the leader and try again.
const RETRIABLE: [ErrorCode; 8] = [
    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode::LEADER_NOT_AVAILABLE,
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::REQUEST_TIMED_OUT,
    ErrorCode::NOT_ENOUGH_REPLICAS,
    ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    ErrorCode::KAFKA_STORAGE_ERROR,
    ErrorCode::FENCED_LEADER_EPOCH,
];

const ACKS_ALL: i16 = -1;
const LATEST_TIMESTAMP: i64 = -1;
const TOPIC_RESOURCE: i8 = 2;
const SET_CONFIG: i8 = 0;

/// The version in which an API is used. All of them identify topics by name, and Kafka has them since 2.8.
fn version(api: Api) -> i16 {
    match api {
        Api::Produce | Api::Metadata => 9,
        Api::Fetch => 12,
        Api::SaslHandshake | Api::SaslAuthenticate => 1,
        _ => *api.served_versions().start(),
    }
}

/// A request that is not answered yet.
struct PendingRequest {
    api: Api,
    correlation_id: i32,
    /// The number of records that it produces.
    records: u64,
}

/// The client side of one connection.
#[derive(Default)]
pub(super) struct Kafka {
    pending: VecDeque<PendingRequest>,
    correlation_id: i32,
    /// The next offset to fetch from each partition.
    offsets: Rc<RefCell<Vec<i64>>>,
    /// In a cluster: the leaders, and the index of this broker.
    cluster: Option<(Arc<Leaders>, usize)>,
    metadata: Metadata,
    /// The record batches of the push that is being encoded.
    batches: Batch,
    topic_configs: TopicConfigs,
    replicas: i16,
    login: Option<Login>,
    /// The next message of the login.
    login_message: Option<String>,
    reasons: Vec<Reason>,
}

impl Kafka {
    pub(super) fn new(plan: &Plan, broker: usize, client: &Client) -> Self {
        Self {
            offsets: Rc::clone(&client.offsets),
            cluster: plan.leaders.clone().map(|leaders| (leaders, broker)),
            topic_configs: plan.topic_configs.clone(),
            replicas: i16::try_from(plan.replicas()).unwrap_or(i16::MAX),
            login: Login::with(&plan.credentials),
            ..Self::default()
        }
    }

    /// The partitions of a topic that this broker leads.
    fn led(&self, topic: &str, partitions: usize) -> Vec<usize> {
        match &self.cluster {
            Some((leaders, broker)) => leaders.led_by(topic, *broker).collect(),
            None => (0..partitions).collect(),
        }
    }

    fn send<'a, R: RequestBody<'a>>(&mut self, request: &R, records: usize, out: &mut Vec<u8>) -> AnswerCount {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let (api, correlation_id) = (R::API, self.correlation_id);
        kafka::append_request(out, version(api), correlation_id, Some("loadgen"), request);
        self.pending.push_back(PendingRequest { api, correlation_id, records: records as u64 });
        AnswerCount::One
    }

    /// Decodes the response to a request, and returns its first error.
    fn decode_response(
        &mut self,
        request: &PendingRequest,
        frame: &[u8],
        on: &mut dyn FnMut(Event<'_>),
    ) -> Result<ErrorCode, ProtocolError> {
        Ok(match request.api {
            Api::ApiVersions => request.decode::<api_versions::Response>(frame)?.error_code,
            Api::SaslHandshake => {
                let response: sasl_handshake::Response = request.decode(frame)?;
                let offer =
                    (!response.mechanisms.is_empty()).then(|| format!("it offers {}", response.mechanisms.join(", ")));
                self.first_explained([(response.error_code, &offer.map(Cow::Owned))])
            }
            Api::Metadata => {
                self.metadata = metadata_of(request.decode(frame)?);
                ErrorCode::NONE
            }
            Api::IncrementalAlterConfigs => {
                let response: incremental_alter_configs::Response = request.decode(frame)?;
                self.first_explained(
                    response.responses.iter().map(|resource| (resource.error_code, &resource.error_message)),
                )
            }
            Api::CreateTopics => {
                let response: create_topics::Response = request.decode(frame)?;
                self.first_explained(response.topics.iter().map(|topic| (topic.error_code, &topic.error_message)))
            }
            Api::DeleteTopics => {
                let response: delete_topics::Response = request.decode(frame)?;
                first_error(response.responses.iter().map(|topic| topic.error_code))
            }
            Api::ListOffsets => {
                let response: list_offsets::Response = request.decode(frame)?;
                let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
                first_error(partitions.map(|partition| partition.error_code))
            }
            Api::Produce => {
                let response: produce::Response = request.decode(frame)?;
                let partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
                self.first_explained(partitions.map(|partition| (partition.error_code, &partition.error_message)))
            }
            Api::Fetch => {
                let response: fetch::Response = request.decode(frame)?;
                let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
                partitions.clone().try_for_each(|partition| self.deliver(partition, on))?;
                first_error(partitions.map(|partition| partition.error_code).chain([response.error_code]))
            }
            api => unreachable!("the driver never sends {}", api.name()),
        })
    }

    /// Returns the first error, and keeps its message.
    fn first_explained<'a>(
        &mut self,
        results: impl IntoIterator<Item = (ErrorCode, &'a Option<Cow<'a, str>>)>,
    ) -> ErrorCode {
        let Some((code, message)) = results.into_iter().find(|(code, _)| *code != ErrorCode::NONE) else {
            return ErrorCode::NONE;
        };
        self.reasons.extend(message.as_deref().map(|text| Reason::new(&code.to_string(), text)));
        code
    }

    /// Passes on the new records of a partition, and advances its offset.
    fn deliver(
        &mut self,
        partition: &fetch::ResponsePartition<'_>,
        on: &mut dyn FnMut(Event<'_>),
    ) -> Result<(), ProtocolError> {
        let mut offsets = self.offsets.borrow_mut();
        let next_offset = offsets.get_mut(partition.partition_index as usize).ok_or(ProtocolError)?;
        let Records::Inline(batches) = partition.records else { unreachable!("decoded records are inline") };
        for_each_record(batches, |offset, payload| {
            // The first batch may begin before the requested offset.
            if offset >= *next_offset {
                *next_offset = offset.saturating_add(1);
                on(Event::Message { payload, reply_to: None });
            }
        })
    }
}

impl PendingRequest {
    fn decode<'a, R: ResponseBody<'a>>(&self, frame: &'a [u8]) -> Result<R, ProtocolError> {
        match kafka::decode_response(frame, version(self.api)) {
            Ok((correlation_id, response)) if correlation_id == self.correlation_id => Ok(response),
            _ => Err(ProtocolError),
        }
    }
}

impl Driver for Kafka {
    /// The requests of SASL count as one operation.
    fn handshake(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        let Some((mechanism, message)) = self.login.as_mut().map(Login::begin) else { return AnswerCount::None };
        self.send(&sasl_handshake::Request { mechanism }, 0, out);
        self.send(&sasl_authenticate::Request { auth_bytes: message.as_bytes() }, 0, out)
    }

    fn respond(&mut self, out: &mut Vec<u8>) {
        if let Some(message) = self.login_message.take() {
            self.send(&sasl_authenticate::Request { auth_bytes: message.as_bytes() }, 0, out);
        }
    }

    fn has_session_expired(&self) -> bool {
        self.login.as_ref().is_some_and(Login::has_expired)
    }

    fn probe(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        self.send(&api_versions::Request::default(), 0, out)
    }

    fn describe(&mut self, queues: &[&str], out: &mut Vec<u8>) -> AnswerCount {
        let topics = queues.iter().map(|&name| metadata::RequestTopic { name: Some(name), ..Default::default() });
        let topics = Some(topics.collect());
        self.send(&metadata::Request { topics, allow_auto_topic_creation: false, ..Default::default() }, 0, out)
    }

    fn take_metadata(&mut self) -> Metadata {
        std::mem::take(&mut self.metadata)
    }

    fn declare(&mut self, name: &str, partitions: usize, _overflow: OverflowPolicy, out: &mut Vec<u8>) -> AnswerCount {
        let (num_partitions, replication_factor) = (partitions as i32, self.replicas);
        let TopicConfigs(configs) = self.topic_configs.clone();
        let configs =
            configs.iter().map(|(name, value)| create_topics::RequestConfig { name, value: Some(value) }).collect();
        let topic =
            create_topics::RequestTopic { name, num_partitions, replication_factor, configs, ..Default::default() };
        self.send(&create_topics::Request { topics: vec![topic], ..Default::default() }, 0, out)
    }

    fn check_ready(&mut self, name: &str, partitions: usize, out: &mut Vec<u8>) -> AnswerCount {
        let partitions = self.led(name, partitions).into_iter().map(|partition| list_offsets::RequestPartition {
            partition_index: partition as i32,
            timestamp: LATEST_TIMESTAMP,
            ..Default::default()
        });
        let topics = vec![list_offsets::RequestTopic { name, partitions: partitions.collect() }];
        self.send(&list_offsets::Request { replica_id: -1, topics, ..Default::default() }, 0, out)
    }

    fn remove(&mut self, name: &str, _partitions: usize, out: &mut Vec<u8>) -> AnswerCount {
        let request = delete_topics::Request { topic_names: vec![name], timeout_ms: TIMEOUT_MS, ..Default::default() };
        self.send(&request, 0, out)
    }

    fn expire(&mut self, resource_name: &str, out: &mut Vec<u8>) -> AnswerCount {
        use incremental_alter_configs::{Config, Request, RequestResource};
        let configs = vec![Config { name: "retention.ms", config_operation: SET_CONFIG, value: Some("1000") }];
        let resources = vec![RequestResource { resource_type: TOPIC_RESOURCE, resource_name, configs }];
        self.send(&Request { resources, validate_only: false }, 0, out)
    }

    fn push(&mut self, to: Destination<'_>, messages: &Batch, out: &mut Vec<u8>) -> AnswerCount {
        self.push_across(to.queue, &[to.partition.unwrap_or(0)], messages, out)
    }

    fn push_across(&mut self, name: &str, partitions: &[usize], messages: &Batch, out: &mut Vec<u8>) -> AnswerCount {
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
        let payloads: Vec<_> = messages.iter().collect();
        let mut batches = std::mem::take(&mut self.batches);
        batches.clear();
        for first in 0..partitions.len().min(payloads.len()) {
            batches.add(|out| append_batch(payloads[first..].iter().step_by(partitions.len()).copied(), now_ms, out));
        }
        let partition_data = partitions
            .iter()
            .zip(batches.iter())
            .map(|(&index, batch)| produce::RequestPartition { index: index as i32, records: Some(batch) })
            .collect();
        let topic_data = vec![produce::RequestTopic { name, partition_data, ..Default::default() }];
        let request = produce::Request { transactional_id: None, acks: ACKS_ALL, timeout_ms: TIMEOUT_MS, topic_data };
        let answer_count = self.send(&request, messages.len(), out);
        self.batches = batches;
        answer_count
    }

    /// A Fetch is limited in bytes, not in records.
    fn pop(&mut self, from: Source<'_>, _max: usize, wait_ms: u64, out: &mut Vec<u8>) -> AnswerCount {
        self.offsets.borrow_mut().resize(from.partitions, 0);
        let wait_ms = if self.cluster.is_some() { wait_ms.min(FETCH_WAIT_MAX_MS) } else { wait_ms };
        let partitions = self.led(from.queue, from.partitions).into_iter().map(|partition| fetch::RequestPartition {
            partition: partition as i32,
            fetch_offset: self.offsets.borrow()[partition],
            partition_max_bytes: PARTITION_FETCH_BYTES_MAX,
            ..Default::default()
        });
        let topic = fetch::RequestTopic { topic: from.queue, partitions: partitions.collect(), ..Default::default() };
        let request = fetch::Request {
            max_wait_ms: wait_ms as i32,
            min_bytes: 1,
            max_bytes: FETCH_BYTES_MAX,
            topics: vec![topic],
            ..Default::default()
        };
        self.send(&request, 0, out)
    }

    fn take_reasons(&mut self) -> Vec<Reason> {
        std::mem::take(&mut self.reasons)
    }

    fn decode(&mut self, input: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<usize, ProtocolError> {
        let mut consumed = 0;
        while let Some(frame) = kafka::next_frame(&input[consumed..], FRAME_BYTES_MAX).map_err(|_| ProtocolError)? {
            consumed += kafka::LENGTH_BYTES + frame.len();
            let request = self.pending.pop_front().ok_or(ProtocolError)?;
            if let (Api::SaslAuthenticate, Some(login)) = (request.api, &mut self.login) {
                let response = request.decode(frame)?;
                match login.advance(&response)? {
                    Step::Send(message) => self.login_message = Some(message),
                    Step::Accepted => on(Event::Answered { pushed: 0 }),
                    Step::Refused(code) => {
                        self.reasons.extend(response.error_message.map(|text| Reason::new(code, text)));
                        on(Event::Refused { code });
                    }
                }
                continue;
            }
            match self.decode_response(&request, frame, on)? {
                ErrorCode::NONE if request.api == Api::SaslHandshake => {}
                ErrorCode::NONE => on(Event::Answered { pushed: request.records }),
                ErrorCode::TOPIC_AUTHORIZATION_FAILED | ErrorCode::CLUSTER_AUTHORIZATION_FAILED => {
                    on(Event::Refused { code: &right_for(request.api) });
                }
                error if RETRIABLE.contains(&error) => on(Event::Unavailable { code: &error.to_string() }),
                error => on(Event::Refused { code: &error.to_string() }),
            }
        }
        Ok(consumed)
    }
}

/// Kafka's errors do not say which right is missing, but each request needs only one.
fn right_for(api: Api) -> String {
    let operation = match api {
        Api::CreateTopics => "Create",
        Api::Produce => "Write",
        Api::Fetch => "Read",
        Api::DeleteTopics => "Delete",
        Api::IncrementalAlterConfigs => "AlterConfigs",
        _ => "Describe",
    };
    missing_right(&format!("the user needs {operation} on Topic \"lg-…\""))
}

fn metadata_of(response: metadata::Response<'_>) -> Metadata {
    let topics = response.topics.into_iter().map(|topic| {
        let leaders = topic.partitions.iter().map(|partition| (partition.partition_index, partition.leader_id));
        (topic.name.unwrap_or_default().into_owned(), leaders.collect())
    });
    let brokers = response.brokers.into_iter().map(|broker| (broker.node_id, broker.host.into_owned(), broker.port));
    Metadata { brokers: brokers.collect(), topics: topics.collect() }
}

fn first_error(mut codes: impl Iterator<Item = ErrorCode>) -> ErrorCode {
    codes.find(|code| *code != ErrorCode::NONE).unwrap_or(ErrorCode::NONE)
}

fn append_batch<'a>(values: impl Iterator<Item = &'a [u8]>, time_ms: i64, out: &mut Vec<u8>) {
    let mut writer = BatchWriter::new(out);
    values.for_each(|value| writer.push(&BatchRecord { time_ms, value: Some(value), ..Default::default() }));
    writer.finish(None);
}

/// Calls `each` with the offset and value of every record. A broker may cut the last batch short; it is skipped.
fn for_each_record(batches: &[u8], mut each: impl FnMut(i64, &[u8])) -> Result<(), ProtocolError> {
    for batch in RecordBatch::all(batches) {
        let offset = |delta: u32| (batch.base() as i64).saturating_add(delta.into());
        batch
            .for_each_record(|delta, record| each(offset(delta), record.value.unwrap_or_default()))
            .map_err(|_| ProtocolError)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{
        super::testing::{OwnedEvent, assert_decodes},
        *,
    };

    const SOURCE: Source<'_> = Source { queue: "q", partitions: 1, partitions_max: 1, group: None };

    fn push_across(driver: &mut Kafka, partitions: &[usize]) -> Vec<u8> {
        let (mut messages, mut out) = (Batch::default(), Vec::new());
        b"abc".iter().for_each(|&letter| messages.add(|out| out.push(letter)));
        driver.push_across("q", partitions, &messages, &mut out);
        out
    }

    #[test]
    fn a_push_has_one_batch_for_each_partition() {
        let out = push_across(&mut Kafka::default(), &[7, 2]);
        let (header, body) = kafka::RequestHeader::decode(&out[kafka::LENGTH_BYTES..]).unwrap();
        let request: produce::Request = kafka::decode_request(body, header.version).unwrap();
        let mut records = Vec::new();
        for partition in &request.topic_data[0].partition_data {
            for_each_record(partition.records.unwrap(), |_, value| records.push((partition.index, value[0]))).unwrap();
        }
        assert_eq!(records, [(7, b'a'), (7, b'c'), (2, b'b')]);
    }

    #[test]
    fn a_fetch_skips_older_records_and_a_truncated_last_batch() {
        let requested = || {
            let mut driver = Kafka { offsets: Rc::new(vec![1].into()), ..Kafka::default() };
            driver.pop(SOURCE, 1, 0, &mut Vec::new());
            driver
        };
        let (mut batches, mut input) = (Vec::new(), Vec::new());
        append_batch([&b"old"[..], b"new"].into_iter(), 0, &mut batches);
        batches.extend_from_within(..batches.len() - 1);
        let partitions = vec![fetch::ResponsePartition { records: Records::Inline(&batches), ..Default::default() }];
        let responses = vec![fetch::ResponseTopic { partitions, ..Default::default() }];
        let response = fetch::Response { responses, ..Default::default() };
        kafka::append_response(&mut input, version(Api::Fetch), 1, &response);
        assert_decodes(requested, &input, &[OwnedEvent::Message("new".into(), None), OwnedEvent::Answered(0)]);
    }

    #[test]
    fn a_push_fails_if_any_partition_fails() {
        let requested = || {
            let mut driver = Kafka::default();
            push_across(&mut driver, &[0, 1]);
            driver
        };
        let partition = |error_code| produce::ResponsePartition { error_code, ..Default::default() };
        let partition_responses = vec![partition(ErrorCode::NONE), partition(ErrorCode::MESSAGE_TOO_LARGE)];
        let responses = vec![produce::ResponseTopic { partition_responses, ..Default::default() }];
        let (response, mut input) = (produce::Response { responses, throttle_time_ms: 0 }, Vec::new());
        kafka::append_response(&mut input, version(Api::Produce), 1, &response);
        assert_decodes(requested, &input, &[OwnedEvent::Refused("MESSAGE_TOO_LARGE (10)".into())]);
    }
}
