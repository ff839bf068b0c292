//! Transactions whose storage fails, or changes between two calls.

use queen_wire::kafka::{add_offsets_to_txn, end_txn, init_producer_id, offset_fetch, txn_offset_commit};

use super::*;

const ID: &str = "copier";

/// A transactional producer of the older protocol.
struct Producer {
    client: Client,
    id: i64,
    epoch: i16,
}

fn init(client: &mut Client) -> init_producer_id::Response {
    let request =
        init_producer_id::Request { transactional_id: Some(ID), transaction_timeout_ms: 60_000, ..Default::default() };
    client.ask(5, &request)
}

impl Producer {
    fn new(mut client: Client) -> Self {
        let response = init(&mut client);
        assert_eq!(response.error_code, OK);
        Self { client, id: response.producer_id, epoch: response.producer_epoch }
    }

    fn add_group(&mut self, group_id: &str) -> ErrorCode {
        let (producer_id, producer_epoch) = (self.id, self.epoch);
        let request = add_offsets_to_txn::Request { transactional_id: ID, producer_id, producer_epoch, group_id };
        self.client.ask::<add_offsets_to_txn::Response>(4, &request).error_code
    }

    fn stage(&mut self, group_id: &str, committed_offset: i64) -> ErrorCode {
        let partitions = vec![txn_offset_commit::RequestPartition { committed_offset, ..Default::default() }];
        let request = txn_offset_commit::Request {
            transactional_id: ID,
            group_id,
            producer_id: self.id,
            producer_epoch: self.epoch,
            topics: vec![txn_offset_commit::RequestTopic { name: TOPIC, partitions }],
            ..Default::default()
        };
        self.client.ask::<txn_offset_commit::Response>(4, &request).topics[0].partitions[0].error_code
    }

    fn commit(&mut self) -> ErrorCode {
        let (producer_id, producer_epoch) = (self.id, self.epoch);
        let request = end_txn::Request { transactional_id: ID, producer_id, producer_epoch, committed: true };
        self.client.ask::<end_txn::Response>(4, &request).error_code
    }

    fn stable_offset(&mut self, group_id: &str) -> Result<i64, ErrorCode> {
        let topics = Some(vec![offset_fetch::RequestTopic { name: TOPIC, partition_indexes: vec![0] }]);
        let request = offset_fetch::Request { group_id, topics, require_stable: true, ..Default::default() };
        let response: offset_fetch::Response = self.client.ask(7, &request);
        match response.topics.first().map(|topic| &topic.partitions[0]) {
            Some(partition) if partition.error_code == OK => Ok(partition.committed_offset),
            Some(partition) => Err(partition.error_code),
            None => Err(response.error_code),
        }
    }
}

#[test]
fn staged_offsets_are_looked_for_before_the_cursors_are_read() {
    let (listener, client) = start();
    let mut producer = Producer::new(client);
    for shard in [0, 1] {
        let group = group_on(TenantId::DEFAULT, shard);
        assert_eq!((producer.add_group(&group), producer.stage(&group, 5)), (OK, OK));
        listener.storage.take_calls();
        assert_eq!(producer.stable_offset(&group), Err(ErrorCode::UNSTABLE_OFFSET_COMMIT));
        let calls = listener.storage.take_calls().into_iter().map(|(name, _)| name);
        assert!(calls.filter(|name| name.ends_with("offsets")).eq(["unstable_offsets", "offsets"]));
        assert_eq!((producer.commit(), producer.stable_offset(&group)), (OK, Ok(5)));
    }
}

#[test]
fn a_producer_is_told_to_try_again_while_storage_is_unavailable() {
    const AGAIN: ErrorCode = ErrorCode::COORDINATOR_NOT_AVAILABLE;
    let (listener, client) = start();
    let (mut producer, refuse) =
        (Producer::new(client), |call| listener.storage.refuse_next(call, refusal(Cause::Unavailable)));
    assert_eq!(producer.add_group("readers"), OK);
    // Not to know whether transactions are on is no reason to turn a producer away for good.
    for call in ["has_transactions", "transact"] {
        refuse(call);
        assert_eq!(init(&mut producer.client).error_code, AGAIN, "{call}");
        refuse(call);
        assert_eq!(producer.add_group("readers"), AGAIN, "{call}");
        refuse(call);
        assert_eq!(producer.stage("readers", 1), AGAIN, "{call}");
        refuse(call);
        assert_eq!(producer.commit(), AGAIN, "{call}");
    }
    refuse("stage_offsets");
    assert_eq!((producer.stage("readers", 1), producer.stage("readers", 2)), (AGAIN, OK));
    refuse("unstable_offsets");
    assert_eq!(producer.stable_offset("readers"), Err(AGAIN));
    assert_eq!((producer.commit(), producer.stable_offset("readers")), (OK, Ok(2)));
}

#[test]
fn a_producer_that_is_fenced_while_its_offsets_are_on_their_way_is_told_so() {
    let (listener, client) = start();
    let mut producer = Producer::new(client);
    assert_eq!(producer.add_group("readers"), OK);
    listener.storage.fence_before_next_stage();
    assert_eq!(producer.stage("readers", 1), ErrorCode::INVALID_PRODUCER_EPOCH);
    assert_eq!(producer.stable_offset("readers"), Ok(-1));
}

#[test]
fn the_calls_of_a_transaction_carry_the_credential_of_its_connection() {
    let (listener, token) = (Listener::start_with_tokens(), token(TENANT, 1));
    let mut client = Client::connect(&listener);
    client.authenticate(&token);
    assert_eq!(client.create_topic().error_code, OK);
    let (mut producer, group) = (Producer::new(client), group_on(TENANT, 1));
    assert_eq!([producer.add_group(&group), producer.stage(&group, 1), producer.commit()], [OK; 3]);
    assert_eq!(listener.storage.count_calls("stage_offsets"), 1);
    for (name, credential) in listener.storage.take_calls() {
        assert_eq!((credential.tenant, credential.token.as_deref()), (TENANT, Some(&*token)), "{name}");
    }
}
