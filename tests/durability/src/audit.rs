//! Reads the whole log with a new consumer group.

use std::net::SocketAddr;

use crate::{
    RunError,
    features::require,
    history::{DeliveredMessage, Group, History, Log},
    load::{MOVED_QUEUE, QUEUE},
    produce::{pad, partition_name},
    transact::COUNTER,
    wire::{Client, Pop, PoppedMessage},
};

/// After this many empty responses in a row, missing messages are taken for lost. Some brokers deliver a message only
/// after a moment.
const EMPTY_MAX: u32 = 20;

/// The same if no message is missing: these responses show that there are no further ones.
const EMPTY_AT_END: u32 = 3;

/// Reads the log of a broker that has no other clients, and what transactions have moved.
pub fn read(address: SocketAddr, partitions: usize, history: &History) -> Result<Log, RunError> {
    let messages = read_queue(address, QUEUE, partitions, history.messages.len(), |popped| DeliveredMessage {
        message: history.identify(&popped),
        message_id: popped.message_id,
        offset: popped.offset,
    })?;
    let mut log = Log { partitions: messages, ..Log::default() };
    if history.groups.contains(&Group::Moving) {
        log.moved =
            read_queue(address, MOVED_QUEUE, partitions, history.moved(), |popped| history.identify_moved(&popped))?;
        let (namespace, key) = COUNTER;
        let counter = Client::new([address], MOVED_QUEUE).counter(namespace, key);
        log.counter = counter.map_err(|error| RunError(format!("the counter could not be read: {error:?}")))?;
    }
    Ok(log)
}

/// Reads each partition up to its offset in `ends` with a new group, while the load goes on. Every message has to be
/// there, and intact.
pub fn check_up_to(address: SocketAddr, group: &str, ends: &[u64]) -> Result<(), RunError> {
    let (mut client, mut next, mut empty) = (Client::new([address], QUEUE), vec![0; ends.len()], 0);
    let pop = Pop { group, batch: 1_000, partitions: ends.len(), wait_ms: 1_000, lease_s: None };
    while next.iter().zip(ends).any(|(next, end)| next < end) {
        let (_, messages) =
            client.pop(&pop).map_err(|error| RunError(format!("{QUEUE} could not be read: {error:?}")))?;
        let before = next.clone();
        for popped in messages {
            let partition = partition_of(&popped, QUEUE, ends.len())?;
            let number = popped.payload["message"].as_u64();
            let is_intact = number.is_some_and(|number| popped.payload["pad"] == pad(number as usize));
            require(is_intact && popped.offset == Some(next[partition]), || {
                format!(
                    "at {} in {}, {address} has {number:?} of {:?}",
                    next[partition], popped.partition, popped.offset
                )
            })?;
            next[partition] += 1;
        }
        let has_advanced =
            before.iter().zip(&next).zip(ends).any(|((before, next), end)| before < next && before < end);
        empty = if has_advanced { 0 } else { empty + 1 };
        require(empty < 10 * EMPTY_MAX, || format!("{address} delivers up to {next:?}, and not {ends:?}"))?;
    }
    Ok(())
}

fn partition_of(popped: &PoppedMessage, queue: &str, partitions: usize) -> Result<usize, RunError> {
    let partition = (0..partitions).find(|&number| partition_name(number) == popped.partition);
    partition.ok_or_else(|| RunError(format!("{queue} has a partition {:?}", popped.partition)))
}

/// Reads all partitions of a queue that should have `expected` messages.
fn read_queue<T>(
    address: SocketAddr,
    queue: &str,
    partitions: usize,
    expected: usize,
    identify: impl Fn(PoppedMessage) -> T,
) -> Result<Vec<Vec<T>>, RunError> {
    let mut client = Client::new([address], queue);
    let mut read: Vec<_> = (0..partitions).map(|_| Vec::new()).collect();
    let mut empty = 0;
    loop {
        let is_complete = read.iter().map(Vec::len).sum::<usize>() >= expected;
        let (wait_ms, empty_max) = if is_complete { (100, EMPTY_AT_END) } else { (1_000, EMPTY_MAX) };
        if empty >= empty_max {
            return Ok(read);
        }
        let pop = Pop { group: "audit", batch: 1_000, partitions, wait_ms, lease_s: None };
        let (_, messages) =
            client.pop(&pop).map_err(|error| RunError(format!("{queue} could not be read: {error:?}")))?;
        empty = if messages.is_empty() { empty + 1 } else { 0 };
        for popped in messages {
            let partition = partition_of(&popped, queue, partitions)?;
            read[partition].push(identify(popped));
        }
    }
}
