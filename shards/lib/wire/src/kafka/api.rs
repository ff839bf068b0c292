//! The table of APIs: their keys, versions and message types.

use std::{fmt::Debug, ops::RangeInclusive};

use super::field::Field;

/// The `Request` of an API.
pub trait RequestBody<'a>: Field<'a> + Debug + Default + PartialEq {
    /// The API that the request belongs to.
    const API: Api;
}

/// The `Response` of an API.
pub trait ResponseBody<'a>: Field<'a> + Debug + Default + PartialEq + Sync {
    /// The API that the response belongs to.
    const API: Api;
}

/// Code that works on the messages of any API. See [`Api::visit`].
pub trait Visitor<'a> {
    /// Runs the code with the message types of one API.
    fn visit<Request: RequestBody<'a>, Response: ResponseBody<'a>>(self);
}

macro_rules! apis {
    ($($name:ident = $key:literal, $module:ident, $versions:expr, $flexible_from:expr;)*) => {
        /// A kind of request.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Api {
            $(#[doc = concat!("See [`super::", stringify!($module), "`].")] $name,)*
        }

        impl Api {
            /// All APIs, ordered by key. `api as usize` is an index into this list.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The API with this key, if the codec has it.
            pub const fn from_key(key: i16) -> Option<Self> {
                match key {
                    $($key => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// The number that identifies the API in a request header.
            pub const fn key(self) -> i16 {
                match self { $(Self::$name => $key,)* }
            }

            /// The name that Kafka's documentation uses.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }

            /// The versions that the codec reads and writes.
            pub const fn served_versions(self) -> RangeInclusive<i16> {
                match self { $(Self::$name => $versions,)* }
            }

            /// The first version with varint lengths and tagged fields.
            pub const fn first_flexible_version(self) -> Option<i16> {
                match self { $(Self::$name => $flexible_from,)* }
            }

            /// Calls `visitor` with this API's message types.
            pub fn visit<'a>(self, visitor: impl Visitor<'a>) {
                match self { $(Self::$name => visitor.visit::<super::$module::Request, super::$module::Response>(),)* }
            }
        }
    };
}

apis! {
    // Name = key, module, served versions, first flexible version;
    Produce = 0, produce, 3..=13, Some(9);
    Fetch = 1, fetch, 4..=17, Some(12);
    ListOffsets = 2, list_offsets, 1..=10, Some(6);
    Metadata = 3, metadata, 0..=13, Some(9);
    OffsetCommit = 8, offset_commit, 2..=9, Some(8);
    OffsetFetch = 9, offset_fetch, 1..=9, Some(6);
    FindCoordinator = 10, find_coordinator, 0..=6, Some(3);
    JoinGroup = 11, join_group, 0..=9, Some(6);
    Heartbeat = 12, heartbeat, 0..=4, Some(4);
    LeaveGroup = 13, leave_group, 0..=5, Some(4);
    SyncGroup = 14, sync_group, 0..=5, Some(4);
    DescribeGroups = 15, describe_groups, 0..=6, Some(5);
    ListGroups = 16, list_groups, 0..=5, Some(3);
    SaslHandshake = 17, sasl_handshake, 0..=1, None;
    ApiVersions = 18, api_versions, 0..=4, Some(3);
    CreateTopics = 19, create_topics, 2..=7, Some(5);
    DeleteTopics = 20, delete_topics, 1..=6, Some(4);
    DeleteRecords = 21, delete_records, 0..=2, Some(2);
    InitProducerId = 22, init_producer_id, 0..=5, Some(2);
    OffsetForLeaderEpoch = 23, offset_for_leader_epoch, 2..=4, Some(4);
    AddPartitionsToTxn = 24, add_partitions_to_txn, 0..=3, Some(3);
    AddOffsetsToTxn = 25, add_offsets_to_txn, 0..=4, Some(3);
    EndTxn = 26, end_txn, 0..=5, Some(3);
    TxnOffsetCommit = 28, txn_offset_commit, 0..=5, Some(3);
    DescribeAcls = 29, describe_acls, 1..=3, Some(2);
    CreateAcls = 30, create_acls, 1..=3, Some(2);
    DeleteAcls = 31, delete_acls, 1..=3, Some(2);
    DescribeConfigs = 32, describe_configs, 1..=4, Some(4);
    AlterConfigs = 33, alter_configs, 0..=2, Some(2);
    DescribeLogDirs = 35, describe_log_dirs, 1..=4, Some(2);
    SaslAuthenticate = 36, sasl_authenticate, 0..=2, Some(2);
    CreatePartitions = 37, create_partitions, 0..=3, Some(2);
    DeleteGroups = 42, delete_groups, 0..=2, Some(2);
    ElectLeaders = 43, elect_leaders, 0..=2, Some(2);
    IncrementalAlterConfigs = 44, incremental_alter_configs, 0..=1, Some(1);
    ListPartitionReassignments = 46, list_partition_reassignments, 0..=0, Some(0);
    OffsetDelete = 47, offset_delete, 0..=0, None;
    DescribeClientQuotas = 48, describe_client_quotas, 0..=1, Some(1);
    AlterClientQuotas = 49, alter_client_quotas, 0..=1, Some(1);
    DescribeUserScramCredentials = 50, describe_user_scram_credentials, 0..=0, Some(0);
    AlterUserScramCredentials = 51, alter_user_scram_credentials, 0..=0, Some(0);
    DescribeCluster = 60, describe_cluster, 0..=2, Some(0);
    DescribeProducers = 61, describe_producers, 0..=0, Some(0);
    DescribeTransactions = 65, describe_transactions, 0..=0, Some(0);
    ListTransactions = 66, list_transactions, 0..=1, Some(0);
    ConsumerGroupHeartbeat = 68, consumer_group_heartbeat, 0..=1, Some(0);
    ConsumerGroupDescribe = 69, consumer_group_describe, 0..=1, Some(0);
    ListConfigResources = 74, list_config_resources, 0..=1, Some(0);
    DescribeTopicPartitions = 75, describe_topic_partitions, 0..=0, Some(0);
    ShareGroupHeartbeat = 76, share_group_heartbeat, 1..=1, Some(0);
    ShareGroupDescribe = 77, share_group_describe, 1..=1, Some(0);
    ShareFetch = 78, share_fetch, 1..=2, Some(0);
    ShareAcknowledge = 79, share_acknowledge, 1..=2, Some(0);
    DescribeShareGroupOffsets = 90, describe_share_group_offsets, 0..=1, Some(0);
    AlterShareGroupOffsets = 91, alter_share_group_offsets, 0..=0, Some(0);
    DeleteShareGroupOffsets = 92, delete_share_group_offsets, 0..=0, Some(0);
}

impl Api {
    /// The versions to list in an ApiVersions response.
    pub const fn advertised_versions(self) -> RangeInclusive<i16> {
        match self {
            // librdkafka up to 2.11.0 silently turns gzip, snappy and lz4 off unless version 0 is listed.
            Self::Produce => 0..=*self.served_versions().end(),
            _ => self.served_versions(),
        }
    }

    pub(super) fn format(self, version: i16) -> Format {
        Format { version, is_flexible: self.first_flexible_version().is_some_and(|first| version >= first) }
    }
}

/// The layout of a message: the version selects the fields, and flexible versions encode them differently.
#[derive(Clone, Copy)]
pub struct Format {
    pub version: i16,
    pub is_flexible: bool,
}
