//! Who holds a group's messages: its leases, and its Kafka members.

use std::{collections::BTreeSet, thread, time::Duration};

use serde_json::{Value, json};

use super::path;
use crate::{
    client::{Client, Request, escaped},
    error::{Error, Result},
    members,
    output::{
        self,
        cells::{self, elements, plain},
        note,
    },
};

/// The most leases that are shown.
const LEASES_MAX: usize = 100;

/// So many queues are asked at once, because each answer may wait for a hung broker.
const CONCURRENT_QUEUES: usize = 16;

/// The oldest leases of a group, each with its queue.
#[derive(Default)]
pub(super) struct Leases {
    pub(super) rows: Vec<Value>,
    /// Whether there are younger ones.
    pub(super) more: bool,
    /// A sentence for each broker that has not said who holds its leases.
    missing: BTreeSet<String>,
}

impl Leases {
    /// Reads them, and tells the user what is left out.
    pub(super) fn read(client: &Client, group: &str, queues: &[&str], partition: Option<&str>) -> Result<Self> {
        let mut leases = Self::default();
        for queues in queues.chunks(CONCURRENT_QUEUES) {
            thread::scope(|scope| {
                let reads =
                    Vec::from_iter(queues.iter().map(|queue| scope.spawn(|| pages(client, group, queue, partition))));
                for read in reads {
                    read.join().expect("a read does not panic")?.iter().for_each(|page| leases.add(page));
                }
                Ok::<_, Error>(())
            })?;
        }
        leases.missing.iter().for_each(|sentence| note(sentence));
        if leases.more {
            note(&format!("only the {LEASES_MAX} oldest leases are listed"));
        }
        Ok(leases)
    }

    fn add(&mut self, page: &Value) {
        for mut lease in elements(&page["leases"]).iter().cloned() {
            lease["queue"] = page["queue"].clone();
            self.rows.push(lease);
        }
        self.rows.sort_by(|one, other| one["takenAt"].as_str().cmp(&other["takenAt"].as_str()));
        self.more |= page["more"] == true || self.rows.len() > LEASES_MAX;
        self.rows.truncate(LEASES_MAX);
        self.missing.extend(members::missing(page));
    }
}

fn pages(client: &Client, group: &str, queue: &str, partition: Option<&str>) -> Result<Vec<Value>> {
    let (path, mut pages, mut after) =
        (format!("/api/v1/resources/queues/{}/leases", escaped(queue)), Vec::new(), None);
    while pages.is_empty() || after.is_some() {
        let request = Request::get(&path).with("group", Some(group)).with("partition", partition);
        let page: Value = client.call(&request.with("after", after.as_deref()))?;
        after = page["next"].as_u64().map(|next| next.to_string());
        pages.push(page);
    }
    Ok(pages)
}

/// The Kafka members of a group, with their partitions of one queue or of all.
pub(super) fn kafka_members(client: &Client, group: &str, queue: Option<&str>) -> Result<Vec<Value>> {
    let answer: Value = client.call(&Request::get(&format!("{}/members", path(group))).with("queue", queue))?;
    let members = elements(&answer["members"]);
    if answer["more"] == true {
        note(&format!("only {} members are listed", members.len()));
    }
    Ok(members.to_vec())
}

/// `None` if the broker is too old to have the route.
pub(super) fn if_supported<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Refused { status: 404, code, .. }) if code != "queue_not_found" => Ok(None),
        result => result.map(Some),
    }
}

pub(super) fn lease_table(leases: &Value) -> String {
    let columns: [(_, _, cells::Cell); 9] = [
        ("LEASE", "/id", plain),
        ("QUEUE", "/queue", plain),
        ("OFFSETS", "", offsets),
        ("AGE", "/ageMs", millis),
        ("ENDS IN", "/expiresInMs", millis),
        ("ADDRESS", "/holder/address", plain),
        ("USER", "/holder/user", plain),
        ("CLIENT", "/holder/client", plain),
        ("BROKER", "/holder/broker", plain),
    ];
    cells::section(leases, &columns)
}

pub(super) fn member_table(members: &Value) -> String {
    let columns: [(_, _, cells::Cell); 4] = [
        ("CLIENT", "/clientId", plain),
        ("HOST", "/host", plain),
        ("INSTANCE", "/instanceId", plain),
        ("ASSIGNMENT", "/assignment", assignment),
    ];
    cells::section(members, &columns)
}

pub(super) fn millis(time: &Value) -> String {
    output::duration(Duration::from_millis(time.as_u64().unwrap_or(0)))
}

/// The first partitions of a lease, such as `eu:5-7 us:3 (+2)`.
fn offsets(lease: &Value) -> String {
    let shown = elements(&lease["partitions"]).iter().take(3);
    let others = lease["partitionCount"].as_u64().unwrap_or(0).saturating_sub(shown.len() as u64);
    let shown = shown.map(|of| format!("{}:{}", plain(&of["partition"]), range(&of["firstOffset"], &of["lastOffset"])));
    Vec::from_iter(shown.chain((others > 0).then(|| format!("(+{others})")))).join(" ")
}

/// A member's partitions, such as `orders:0-5,9`.
fn assignment(queues: &Value) -> String {
    let of_queue = |of: &Value| {
        let mut indexes = Vec::from_iter(elements(&of["partitions"]).iter().filter_map(Value::as_i64));
        indexes.sort_unstable();
        let runs = indexes.chunk_by(|one, next| one + 1 == *next);
        let runs = runs.map(|run| range(&json!(run.first()), &json!(run.last())));
        format!("{}:{}", plain(&of["queue"]), Vec::from_iter(runs).join(","))
    };
    Vec::from_iter(elements(queues).iter().map(of_queue)).join(" ")
}

fn range(first: &Value, last: &Value) -> String {
    if first == last { plain(first) } else { format!("{first}-{last}") }
}
