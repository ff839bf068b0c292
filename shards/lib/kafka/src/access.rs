//! What each request needs of a token's roles, in the access levels of the HTTP routes.

use queen_auth::{Access, Roles};
use queen_wire::kafka::{Api, ErrorCode};

use crate::KafkaError;

/// Checks whether these roles allow a request.
///
/// # Errors
/// The code that clients expect for this kind of request, and the role that is missing.
pub fn authorize(roles: Roles, api: Api) -> Result<(), KafkaError> {
    const TOPIC: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
    const GROUP: ErrorCode = ErrorCode::GROUP_AUTHORIZATION_FAILED;
    const CLUSTER: ErrorCode = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
    const TRANSACTION: ErrorCode = ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED;
    let (access, code) = match api {
        Api::ApiVersions
        | Api::SaslHandshake
        | Api::SaslAuthenticate
        | Api::Metadata
        | Api::DescribeCluster
        | Api::DescribeTopicPartitions
        | Api::FindCoordinator => return Ok(()),
        Api::DescribeConfigs | Api::DescribeProducers => (Access::Read, TOPIC),
        Api::ListTransactions | Api::DescribeTransactions => (Access::Read, TRANSACTION),
        Api::ListGroups | Api::DescribeGroups | Api::ConsumerGroupDescribe => (Access::Read, GROUP),
        Api::DescribeLogDirs | Api::DescribeAcls | Api::ListPartitionReassignments => (Access::Read, CLUSTER),
        Api::Produce => (Access::Push, TOPIC),
        Api::InitProducerId => (Access::Push, CLUSTER),
        Api::AddPartitionsToTxn | Api::EndTxn => (Access::Push, TRANSACTION),
        Api::Fetch
        | Api::ListOffsets
        | Api::OffsetForLeaderEpoch
        | Api::CreateTopics
        | Api::CreatePartitions
        | Api::AlterConfigs
        | Api::IncrementalAlterConfigs => (Access::ReadWrite, TOPIC),
        Api::JoinGroup
        | Api::SyncGroup
        | Api::Heartbeat
        | Api::LeaveGroup
        | Api::ConsumerGroupHeartbeat
        | Api::OffsetCommit
        | Api::OffsetFetch
        | Api::AddOffsetsToTxn
        | Api::TxnOffsetCommit => (Access::ReadWrite, GROUP),
        Api::DeleteTopics | Api::DeleteRecords => (Access::Admin, TOPIC),
        Api::DeleteGroups | Api::OffsetDelete => (Access::Admin, GROUP),
        Api::CreateAcls | Api::DeleteAcls | Api::ElectLeaders => (Access::Admin, CLUSTER),
    };
    if roles.allow(access) {
        return Ok(());
    }
    let (api, needs, role) = (api.name(), access.requirement(), roles.strongest());
    Err(KafkaError::new(code, format_args!("{api} needs {needs}, but the token's role is {role}")))
}

/// Something on which a client may ask for its authorized operations.
#[derive(Clone, Copy, Debug)]
pub enum Resource {
    /// A topic.
    Topic,
    /// A consumer group.
    Group,
    /// The cluster.
    Cluster,
}

/// The operations that these roles allow, with a bit for each of Kafka's ACL operations. If the client has not asked for
/// them, it is the value that says so.
#[must_use]
pub fn operations(roles: Roles, resource: Resource, is_requested: bool) -> i32 {
    const READ: (u8, Access) = (3, Access::ReadWrite);
    const WRITE: (u8, Access) = (4, Access::Push);
    const CREATE: (u8, Access) = (5, Access::ReadWrite);
    const DELETE: (u8, Access) = (6, Access::Admin);
    const ALTER: (u8, Access) = (7, Access::ReadWrite);
    const DESCRIBE: (u8, Access) = (8, Access::Open);
    const CLUSTER_ACTION: (u8, Access) = (9, Access::Admin);
    const DESCRIBE_CONFIGS: (u8, Access) = (10, Access::Read);
    const ALTER_CONFIGS: (u8, Access) = (11, Access::ReadWrite);
    const IDEMPOTENT_WRITE: (u8, Access) = (12, Access::Push);
    let all: &[_] = match resource {
        _ if !is_requested => return i32::MIN,
        Resource::Topic => &[READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS],
        Resource::Group => &[READ, DELETE, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS],
        Resource::Cluster => {
            &[CREATE, ALTER, DESCRIBE, CLUSTER_ACTION, DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE]
        }
    };
    all.iter().filter(|(_, access)| roles.allow(*access)).map(|(bit, _)| 1 << bit).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_may_run_transactions_without_offsets_and_a_reader_may_look_at_them() {
        let apis = [
            Api::AddPartitionsToTxn,
            Api::EndTxn,
            Api::AddOffsetsToTxn,
            Api::TxnOffsetCommit,
            Api::DescribeTransactions,
        ];
        let codes =
            |role| apis.map(|api| authorize(Roles::from_names([role]), api).err().map_or(0, |error| error.code.0));
        assert_eq!(codes("write-only"), [0, 0, 30, 30, 53]);
        assert_eq!(codes("read-only"), [53, 53, 30, 30, 0]);
        assert_eq!(codes("read-write"), [0; 5]);
    }
}
