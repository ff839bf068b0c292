//! Many pops wait, 15,000 in the long form, each on a queue and a connection of its own.
//! The test measures the memory per waiting pop and checks that a push wakes each one. Clients that disconnect while
//! they wait, in any of three ways, leave no trace and consume no message.

use std::time::{Duration, Instant};

use crate::common::{self, Broker, Connection, payloads};
use queen_testing::short_or_long;
use serde_json::json;

const OPEN_FILES: u64 = 20_000;

/// Fewer than a lane has credits, so that no pop is refused while one shard waits for its core.
const SENT_AT_ONCE: usize = 500;

/// Upper limit for the memory of a parked pop with its connection, in bytes. The target is half of that. The test
/// prints the measured value and leaves room for variations of the allocator.
const BYTES_EACH_MAX: u64 = 2 * 4096;

/// How a client disconnects while its pop waits.
#[derive(Clone, Copy)]
enum Disconnect {
    /// The client closes the connection, and the broker reads an end of file.
    Fin,
    /// The client is killed, and the broker reads a reset.
    Reset,
    /// The client sends the first byte of another request and closes the connection.
    StrayByte,
}

#[test]
fn every_parked_pop_is_woken_and_disconnected_clients_leave_no_trace() {
    let (files, _turn) = common::allow_open_files(OPEN_FILES);
    let parked = parkable(files);
    let broker = Broker::start(&[common::TWO_SHARDS]);
    broker.limit_open_files(files);
    // What only the first pops cost is not counted.
    wake_all(&broker, park(&broker, 20));

    let resident_before = broker.resident_bytes();
    let waiting = park(&broker, parked);
    let each = broker.resident_bytes().saturating_sub(resident_before) / parked as u64;
    println!("{parked} parked pops: {each} bytes of resident memory each, queue and connection included");
    assert!(each <= BYTES_EACH_MAX, "a parked pop costs {each} bytes");

    wake_all(&broker, waiting);
    assert_eq!(broker.parked(), 0);

    let waiting = park(&broker, parked);
    let (remaining, disconnected) = disconnect_half(waiting);
    let disconnected_at = Instant::now();
    common::eventually("the slots of disconnected clients to be free", || {
        (broker.parked() == remaining.len() as u64).then_some(())
    });
    common::judge_time(disconnected_at, Duration::from_secs(1));

    wake_all(&broker, remaining);
    check_that_messages_reach_a_later_pop(&broker, &disconnected);
    assert_eq!(broker.parked(), 0);
}

/// How many pops can wait within the open-file limits of both sides: all, unless the machine allows fewer files per
/// process.
fn parkable(files: u64) -> usize {
    let wanted = short_or_long(600, 15_000);
    let parked = wanted.min(files as usize * 3 / 4);
    if parked < wanted {
        println!("the hard limit of open files is {files}: {parked} pops wait, not {wanted}");
    }
    parked
}

/// Parks a pop on each of `count` queues and waits until the broker counts them all.
fn park(broker: &Broker, count: usize) -> Vec<(usize, Connection)> {
    let park_one = |index| {
        let mut connection = broker.connect();
        connection.send_pop(&format!("queue={}&wait=true&timeout=300000&autoAck=true", queue(index)));
        let sent = index + 1;
        if sent % SENT_AT_ONCE == 0 || sent == count {
            common::eventually("every pop to be parked", || (broker.parked() == sent as u64).then_some(()));
        }
        (index, connection)
    };
    (0..count).map(park_one).collect()
}

/// Pushes to the queue of every waiting pop and checks that each gets its own message.
fn wake_all(broker: &Broker, waiting: Vec<(usize, Connection)>) {
    let mut pusher = broker.connect();
    for (index, _) in &waiting {
        pusher.push(&queue(*index), json!(index));
    }
    for (index, mut connection) in waiting {
        assert_eq!(payloads(&connection.popped()), [json!(index)], "the pop on {}", queue(index));
    }
}

/// Disconnects every second client, in each of the ways in turn. Returns the remaining clients, and the queues of the
/// disconnected ones.
fn disconnect_half(waiting: Vec<(usize, Connection)>) -> (Vec<(usize, Connection)>, Vec<usize>) {
    let kinds = [Disconnect::Fin, Disconnect::Reset, Disconnect::StrayByte];
    let (disconnecting, remaining): (Vec<_>, Vec<_>) = waiting.into_iter().partition(|(index, _)| index % 2 == 0);
    let disconnected = disconnecting.iter().map(|&(index, _)| index).collect();
    for ((_, mut connection), kind) in disconnecting.into_iter().zip(kinds.into_iter().cycle()) {
        match kind {
            Disconnect::Fin => drop(connection),
            Disconnect::Reset => connection.reset(),
            Disconnect::StrayByte => connection.send("G"),
        }
    }
    (remaining, disconnected)
}

/// Checks that a message pushed to the queue of a disconnected client reaches the next consumer.
fn check_that_messages_reach_a_later_pop(broker: &Broker, disconnected: &[usize]) {
    let mut pusher = broker.connect();
    let mut consumer = broker.connect();
    for &index in disconnected {
        pusher.push(&queue(index), json!(index));
        let found = consumer.pop(&format!("queue={}&autoAck=true", queue(index)));
        assert_eq!(payloads(&found), [json!(index)], "the message on {}", queue(index));
        assert_eq!(found[0].attempts, 1, "not delivered before");
    }
}

fn queue(index: usize) -> String {
    format!("parked-{index}")
}
