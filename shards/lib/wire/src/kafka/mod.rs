//! Kafka's requests and responses, encoded and decoded in both directions.
//!
//! Each API has a module with a `Request`, a `Response` and their parts. Fields are named as in the JSON schemas of
//! Apache Kafka 4.1, which define their meaning. Decoded messages borrow from their frame. Record batches are opaque
//! bytes. Tagged fields are skipped when read and never written, except the few that are declared.
//!
//! To add an API, declare its messages in a new module (`schema.rs` has the notation) and add a row to `api.rs`.
//!
//! ```
//! use queen_wire::kafka::{self, Api, RequestHeader, sasl_handshake};
//!
//! let mut input = Vec::new();
//! kafka::append_request(&mut input, 1, 7, Some("shop"), &sasl_handshake::Request { mechanism: "PLAIN" });
//!
//! let frame = kafka::next_frame(&input, 1024)?.expect("the frame is complete");
//! let (header, body) = RequestHeader::decode(frame)?;
//! assert_eq!(header.api, Api::SaslHandshake);
//! let request: sasl_handshake::Request = kafka::decode_request(body, header.version)?;
//!
//! let mut output = Vec::new();
//! let response = sasl_handshake::Response { mechanisms: vec![request.mechanism.into()], ..Default::default() };
//! kafka::append_response(&mut output, header.version, header.correlation_id, &response);
//! # Ok::<(), kafka::DecodeError>(())
//! ```

mod api;
mod error_code;
mod field;
mod frame;
mod metadata_topics;
mod reader;
mod schema;
#[cfg(test)]
mod tests;
mod text;
mod writer;

pub mod add_offsets_to_txn;
pub mod add_partitions_to_txn;
pub mod alter_client_quotas;
pub mod alter_configs;
pub mod alter_share_group_offsets;
pub mod alter_user_scram_credentials;
pub mod api_versions;
pub mod consumer_group_describe;
pub mod consumer_group_heartbeat;
pub mod consumer_protocol;
pub mod create_acls;
pub mod create_partitions;
pub mod create_topics;
pub mod delete_acls;
pub mod delete_groups;
pub mod delete_records;
pub mod delete_share_group_offsets;
pub mod delete_topics;
pub mod describe_acls;
pub mod describe_client_quotas;
pub mod describe_cluster;
pub mod describe_configs;
pub mod describe_groups;
pub mod describe_log_dirs;
pub mod describe_producers;
pub mod describe_share_group_offsets;
pub mod describe_topic_partitions;
pub mod describe_transactions;
pub mod describe_user_scram_credentials;
pub mod elect_leaders;
pub mod end_txn;
pub mod fetch;
pub mod find_coordinator;
pub mod heartbeat;
pub mod incremental_alter_configs;
pub mod init_producer_id;
pub mod join_group;
pub mod leave_group;
pub mod list_config_resources;
pub mod list_groups;
pub mod list_offsets;
pub mod list_partition_reassignments;
pub mod list_transactions;
pub mod metadata;
pub mod offset_commit;
pub mod offset_delete;
pub mod offset_fetch;
pub mod offset_for_leader_epoch;
pub mod produce;
pub mod sasl_authenticate;
pub mod sasl_handshake;
pub mod share_acknowledge;
pub mod share_fetch;
pub mod share_group_describe;
pub mod share_group_heartbeat;
pub mod sync_group;
pub mod txn_offset_commit;

pub use api::{Api, RequestBody, ResponseBody, Visitor};
pub use error_code::{ErrorCode, error_message};
pub use field::{Float, QUICK_ELEMENTS, Records, Uuid};
pub use frame::{
    LENGTH_BYTES, RequestHeader, append_fetch_response, append_request, append_response, count_elements_lossy,
    decode_request, decode_request_lossy, decode_request_within, decode_response, next_frame, response_chunks,
};
pub use metadata_topics::MetadataTopics;
pub use reader::{DecodeError, REQUEST_ELEMENTS_MAX};
pub use text::Replacements;
