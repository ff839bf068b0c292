//! Consumers that name their partitions, for clusters in which a pop without one gets only what one broker owns.

use std::{collections::BTreeMap, sync::Arc};

use super::flow::{ConnectionSpec, Flow, Job};

/// The same connections, with a partition for each consumer of a queue that has several. A pop that waits holds up its
/// connection, so consumers are added until each partition has one. Paced pops take turns instead.
pub(super) fn named(specs: Vec<ConnectionSpec>, flows: &[Arc<Flow>], executors: usize) -> Vec<ConnectionSpec> {
    let (mut consumers, mut named, mut others) = (BTreeMap::<_, Vec<_>>::new(), Vec::new(), Vec::new());
    for spec in specs {
        match spec.job {
            Job::Pop { queue, group, .. } if flows[spec.flow].partitions > 1 => {
                consumers.entry((spec.flow, queue, group)).or_default().push(spec);
            }
            _ => others.push(spec),
        }
    }
    for ((flow, queue, group), given) in consumers {
        let partitions = flows[flow].partitions;
        let count = if given[0].job.is_paced(flows[flow].kind) { given.len() } else { given.len().max(partitions) };
        named.extend((0..count).map(|number| ConnectionSpec {
            flow,
            broker: 0,
            executor: given.get(number).map_or(number % executors, |spec| spec.executor),
            job: Job::Pop { queue, group, partition: Some(number % partitions) },
        }));
    }
    // Consumers first, so that they wait before anything is sent.
    [named, others].concat()
}
