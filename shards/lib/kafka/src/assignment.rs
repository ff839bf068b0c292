//! The brokers on which a client wants new partitions placed.
//!
//! Every broker serves every partition, so an assignment only says how many there are. It is checked as Apache Kafka
//! checks it all the same, because a wrong one is a mistake that its author wants to hear of.

use std::fmt;

use queen_wire::kafka::{ErrorCode, create_partitions, create_topics};

use crate::{KafkaError, cluster::Cluster};

fn invalid(message: impl fmt::Display) -> Result<(), KafkaError> {
    Err(KafkaError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message))
}

/// The number of partitions that a new topic asks for, by its count or by its assignment. `None` for the default.
///
/// # Errors
/// `INVALID_REQUEST` if it has both, and `INVALID_REPLICA_ASSIGNMENT` for a wrong assignment.
pub fn requested_width(topic: &create_topics::RequestTopic<'_>, cluster: &Cluster) -> Result<Option<i32>, KafkaError> {
    if topic.assignments.is_empty() {
        return Ok((topic.num_partitions != -1).then_some(topic.num_partitions));
    }
    if (topic.num_partitions, topic.replication_factor) != (-1, -1) {
        let message = "With an assignment, the number of partitions and the replication factor must be -1";
        return Err(KafkaError::new(ErrorCode::INVALID_REQUEST, message));
    }
    let mut indexes: Vec<_> = topic.assignments.iter().map(|assignment| assignment.partition_index).collect();
    indexes.sort_unstable();
    let count = i32::try_from(indexes.len()).unwrap_or(i32::MAX);
    if !indexes.into_iter().eq(0..count) {
        invalid(format_args!("The assignment must name each of the partitions 0 to {} once", count - 1))?;
    }
    check_replicas(topic.assignments.iter().map(|assignment| &assignment.broker_ids[..]), cluster)?;
    Ok(Some(count))
}

/// Checks the assignment, if there is one, of the partitions that are `added` to a topic.
///
/// # Errors
/// `INVALID_REPLICA_ASSIGNMENT`
pub fn check_added(
    assignments: &[create_partitions::Assignment],
    added: usize,
    cluster: &Cluster,
) -> Result<(), KafkaError> {
    if !assignments.is_empty() && assignments.len() != added {
        return invalid(format_args!("{added} partition(s) are added, but the assignment has {}", assignments.len()));
    }
    check_replicas(assignments.iter().map(|assignment| &assignment.broker_ids[..]), cluster)
}

/// Each partition needs the same number of different live brokers.
fn check_replicas<'a>(partitions: impl Iterator<Item = &'a [i32]>, cluster: &Cluster) -> Result<(), KafkaError> {
    let mut replicas = None;
    for brokers in partitions {
        if brokers.is_empty() {
            return invalid("The assignment has a partition without brokers");
        }
        for (place, id) in brokers.iter().enumerate() {
            if cluster.nodes().iter().all(|node| node.id != *id) {
                let live: Vec<_> = cluster.nodes().iter().map(|node| node.id).collect();
                return invalid(format_args!(
                    "The assignment names the broker {id}, but the live brokers are {live:?}"
                ));
            }
            if brokers[..place].contains(id) {
                return invalid(format_args!("The assignment names the broker {id} twice for one partition"));
            }
        }
        if *replicas.get_or_insert(brokers.len()) != brokers.len() {
            return invalid("The assignment must name the same number of brokers for each partition");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Address, KafkaNode};

    #[test]
    fn partitions_may_have_several_live_brokers_if_all_have_as_many() {
        let node = |id| KafkaNode::new(id, Address { host: "host".into(), port: 1 });
        let cluster = Cluster::new(node(1), [node(2), node(3)]);
        let check =
            |partitions: [&[i32]; 2]| check_replicas(partitions.into_iter(), &cluster).map_err(|error| error.code);
        assert_eq!(check([&[1, 2], &[3, 1]]), Ok(()));
        assert_eq!(check([&[1, 2], &[3]]), Err(ErrorCode::INVALID_REPLICA_ASSIGNMENT));
    }
}
