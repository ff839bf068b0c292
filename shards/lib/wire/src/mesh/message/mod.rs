//! The messages in frames, as JSON payloads.
//!
//! Unknown members are ignored. A missing tenant does not mean the default tenant. It means that the peer runs a
//! version without tenants, and that the message applies to every tenant with a queue of this name.

mod gather;
mod view;

use queen_ids::TenantId;
use serde::{Deserialize, Serialize};

pub use self::view::{HeardPeer, View, Watch};
use self::{gather::read_batch, view::VIEW_BYTES_MAX};

/// The maximum number of places in one frame. With the longest possible names, they take some 10 MiB.
pub const PLACES_PER_FRAME: usize = 2_000;

/// The longest queue name that is accepted from a peer, in bytes. No queue has a longer one.
pub const NAME_BYTES_MAX: usize = 1_020;

/// A partition with new messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionHint {
    /// The queue.
    pub queue: String,
    /// The partition.
    #[serde(default)]
    pub partition: Option<String>,
    /// The tenant; `None` is every tenant with such a queue.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "uuid")]
    pub tenant: Option<TenantId>,
    /// The offset after the partition's last message. Older brokers do not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<u64>,
    /// In a [`Message::Dirty`]: the sender's appends to the partition, or its claims for the group, keep losing to others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wants_turn: bool,
}

impl PartitionHint {
    /// The queue of the partition.
    #[must_use]
    pub fn queue_name(self) -> QueueName {
        QueueName { queue: self.queue, tenant: self.tenant }
    }
}

/// A partition that may have messages for a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The partition.
    #[serde(flatten)]
    pub place: PartitionHint,
    /// The group; `None` is every group of the queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

/// A queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueName {
    /// Its name.
    pub queue: String,
    /// The tenant; `None` is every tenant with such a queue.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "uuid")]
    pub tenant: Option<TenantId>,
}

impl QueueName {
    /// A tenant's queue.
    #[must_use]
    pub fn of(tenant: TenantId, queue: &str) -> Self {
        Self { queue: queue.to_owned(), tenant: Some(tenant) }
    }
}

/// An operation on an ephemeral queue that a queen-engine carries out, and that this broker is to carry out too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Administration {
    /// Drop its messages.
    Reset,
    /// Remove it.
    Delete,
    /// Its declaration has changed.
    ConfigSet,
}

/// A durable queue that several brokers use. The store role defines its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedQueue {
    /// The queue.
    pub queue: u64,
    /// One of its groups.
    pub group: Option<u64>,
    /// Whether each broker serves a share of the partitions for that group.
    pub is_split: bool,
}

/// A message between brokers. The handshake has frames of its own, see [`Dialer`](super::Dialer).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// These partitions have new messages: wake the pops that wait for them. One frame is sent for a whole push.
    Available(Vec<PartitionHint>),
    /// The sender is alive.
    Heartbeat,
    /// These partitions may have messages for future pops.
    Dirty(Vec<Candidate>),
    /// The sender owns nothing from now on.
    Leaving,
    /// Whether the sender has a user, a rule or a client quota.
    HasUsers(bool),
    /// The peers that the sender hears.
    View(View),
    /// A queue has a home.
    Shared(SharedQueue),
    /// A queue's options have changed.
    ConfigSet(QueueName),
    /// A queue is gone.
    ConfigDelete(QueueName),
    /// A queen-engine's administration of an ephemeral queue.
    EphemeralAdmin(Administration, QueueName),
    /// Push maintenance is on or off.
    Maintenance(bool),
    /// Pop maintenance is on or off.
    PopMaintenance(bool),
}

/// A frame of a known type with an invalid payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a frame of type {tag} with an invalid payload")]
pub struct MessageError {
    /// The type.
    pub tag: u8,
}

const AVAILABLE: u8 = 1;
const AVAILABLE_BATCH: u8 = 2;
const HEARTBEAT: u8 = 3;
const DIRTY_BATCH: u8 = 5;
const LEAVING: u8 = 8;
const CONFIG_SET: u8 = 10;
const CONFIG_DELETE: u8 = 11;
const EPHEMERAL_ADMIN: u8 = 20;
const MAINTENANCE: u8 = 40;
const POP_MAINTENANCE: u8 = 41;
const HAS_USERS: u8 = 50;
const VIEW: u8 = 51;
const SHARED: u8 = 52;

#[derive(Serialize)]
struct Items<T> {
    items: Vec<T>,
}

#[derive(Serialize, Deserialize)]
struct Flag {
    enabled: bool,
}

#[derive(Serialize, Deserialize)]
struct Admin {
    op: Administration,
    #[serde(flatten)]
    queue: QueueName,
}

impl Message {
    /// The memory that the message takes, in bytes.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        fn of(place: &PartitionHint) -> usize {
            size_of::<Candidate>() + place.queue.len() + place.partition.as_ref().map_or(0, String::len)
        }
        let held = match self {
            Self::Available(places) => places.iter().map(of).sum(),
            Self::Dirty(candidates) => candidates
                .iter()
                .map(|candidate| of(&candidate.place) + candidate.group.as_ref().map_or(0, String::len))
                .sum(),
            Self::ConfigSet(queue) | Self::ConfigDelete(queue) | Self::EphemeralAdmin(_, queue) => queue.queue.len(),
            Self::View(view) => size_of_val(&*view.peers),
            Self::Heartbeat
            | Self::Leaving
            | Self::Maintenance(_)
            | Self::PopMaintenance(_)
            | Self::HasUsers(_)
            | Self::Shared(_) => 0,
        };
        size_of::<Self>() + held
    }

    /// Parses a frame; `None` if its type is unknown or belongs to the handshake.
    ///
    /// The first few hundred places with an end or a request for a turn are kept as they are.
    /// The other places of one queue in a batch are merged into one. It names their partition and their group if all of them
    /// have the same, and otherwise stands for every partition or every group. A frame may have a million places, but
    /// receivers work on whole queues. Queues beyond [`PLACES_PER_FRAME`] are ignored, and so are items beyond ten
    /// times as many, and queues with names longer than [`NAME_BYTES_MAX`].
    ///
    /// # Errors
    /// See [`MessageError`].
    pub fn parse(tag: u8, payload: &[u8]) -> Result<Option<Self>, MessageError> {
        fn json<'a, T: Deserialize<'a>>(tag: u8, payload: &'a [u8]) -> Result<T, MessageError> {
            serde_json::from_slice(payload).map_err(|_| MessageError { tag })
        }
        let message = match tag {
            AVAILABLE => Self::Available(vec![json(tag, payload)?]),
            AVAILABLE_BATCH => {
                let candidates = read_batch(tag, payload)?.into_iter();
                Self::Available(candidates.map(|candidate| candidate.place).collect())
            }
            HEARTBEAT => Self::Heartbeat,
            DIRTY_BATCH => Self::Dirty(read_batch(tag, payload)?),
            LEAVING => Self::Leaving,
            HAS_USERS => Self::HasUsers(json::<Flag>(tag, payload)?.enabled),
            VIEW if payload.len() > VIEW_BYTES_MAX => return Err(MessageError { tag }),
            VIEW => Self::View(json(tag, payload)?),
            SHARED => Self::Shared(json(tag, payload)?),
            CONFIG_SET => Self::ConfigSet(json(tag, payload)?),
            CONFIG_DELETE => Self::ConfigDelete(json(tag, payload)?),
            EPHEMERAL_ADMIN => {
                let Admin { op, queue } = json(tag, payload)?;
                Self::EphemeralAdmin(op, queue)
            }
            MAINTENANCE => Self::Maintenance(json::<Flag>(tag, payload)?.enabled),
            POP_MAINTENANCE => Self::PopMaintenance(json::<Flag>(tag, payload)?.enabled),
            _ => return Ok(None),
        };
        let name = match &message {
            Self::Available(places) => places.first().map(|place| &place.queue),
            Self::ConfigSet(queue) | Self::ConfigDelete(queue) | Self::EphemeralAdmin(_, queue) => Some(&queue.queue),
            Self::Heartbeat
            | Self::Dirty(_)
            | Self::Leaving
            | Self::Maintenance(_)
            | Self::PopMaintenance(_)
            | Self::View(_)
            | Self::HasUsers(_)
            | Self::Shared(_) => None,
        };
        if name.is_some_and(|name| name.len() > NAME_BYTES_MAX) {
            return Err(MessageError { tag });
        }
        Ok(Some(message))
    }

    /// Its type and payload.
    #[must_use]
    pub fn render(&self) -> (u8, Vec<u8>) {
        fn json(value: &impl Serialize) -> Vec<u8> {
            serde_json::to_vec(value).expect("texts, numbers and lists of them")
        }
        match self {
            Self::Available(places) => match &places[..] {
                [one] => (AVAILABLE, json(one)),
                several => (AVAILABLE_BATCH, json(&Items { items: several.to_vec() })),
            },
            Self::Heartbeat => (HEARTBEAT, Vec::new()),
            Self::Dirty(candidates) => (DIRTY_BATCH, json(&Items { items: candidates.clone() })),
            Self::Leaving => (LEAVING, b"{}".to_vec()),
            Self::HasUsers(enabled) => (HAS_USERS, json(&Flag { enabled: *enabled })),
            Self::View(view) => (VIEW, json(view)),
            Self::Shared(shared) => (SHARED, json(shared)),
            Self::ConfigSet(queue) => (CONFIG_SET, json(queue)),
            Self::ConfigDelete(queue) => (CONFIG_DELETE, json(queue)),
            Self::EphemeralAdmin(op, queue) => (EPHEMERAL_ADMIN, json(&Admin { op: op.clone(), queue: queue.clone() })),
            Self::Maintenance(enabled) => (MAINTENANCE, json(&Flag { enabled: *enabled })),
            Self::PopMaintenance(enabled) => (POP_MAINTENANCE, json(&Flag { enabled: *enabled })),
        }
    }
}

/// A tenant in JSON: a UUID as text.
mod uuid {
    use queen_ids::TenantId;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    use super::gather::Text;

    pub(super) fn serialize<S: Serializer>(tenant: &Option<TenantId>, serializer: S) -> Result<S::Ok, S::Error> {
        match tenant {
            Some(tenant) => serializer.collect_str(tenant),
            None => serializer.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<TenantId>, D::Error> {
        let text = Option::<Text<'de>>::deserialize(deserializer)?;
        let Some(Text(text)) = text.filter(|Text(text)| !text.is_empty()) else { return Ok(None) };
        TenantId::parse(text.as_bytes()).map(Some).ok_or_else(|| D::Error::custom("a UUID"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TENANT: &str = "6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab";

    fn tenant() -> Option<TenantId> {
        Some(TenantId(0x6f2c1f0a_3a5e_4a8c_9d2e_0123456789ab_u128.to_be_bytes()))
    }

    fn place(queue: &str, tenant: Option<TenantId>) -> PartitionHint {
        PartitionHint { queue: queue.to_owned(), partition: Some("p".to_owned()), tenant, ..PartitionHint::default() }
    }

    #[test]
    fn every_message_comes_back_as_it_was_sent() {
        let queue = QueueName { queue: "q".to_owned(), tenant: tenant() };
        let candidate = Candidate { place: place("q", None), group: Some("g".to_owned()) };
        for message in [
            Message::Available(vec![place("q", tenant())]),
            Message::Available(vec![place("q", tenant()), place("r", None)]),
            Message::Available(Vec::new()),
            Message::Heartbeat,
            Message::Dirty(vec![candidate.clone(), Candidate { place: place("r", None), group: None }]),
            Message::Leaving,
            Message::HasUsers(true),
            Message::Shared(SharedQueue { queue: u64::MAX, group: Some(1), is_split: true }),
            Message::View(View::default()),
            Message::ConfigSet(queue.clone()),
            Message::ConfigDelete(queue.clone()),
            Message::EphemeralAdmin(Administration::Reset, queue.clone()),
            Message::EphemeralAdmin(Administration::ConfigSet, queue),
            Message::Maintenance(true),
            Message::PopMaintenance(false),
        ] {
            let (tag, payload) = message.render();
            assert_eq!(Message::parse(tag, &payload), Ok(Some(message)));
        }
    }

    #[test]
    fn the_payloads_are_those_that_other_brokers_send() {
        let text = |message: &Message| String::from_utf8(message.render().1).expect("JSON");
        assert_eq!(
            text(&Message::Available(vec![place("q", tenant())])),
            format!(r#"{{"queue":"q","partition":"p","tenant":"{TENANT}"}}"#)
        );
        assert_eq!(text(&Message::Maintenance(true)), r#"{"enabled":true}"#);
        let parsed = Message::parse(2, br#"{"items":[{"queue":"q","partition":"p","more":1},{"queue":"r"}],"more":2}"#);
        let second = PartitionHint { queue: "r".to_owned(), ..PartitionHint::default() };
        assert_eq!(parsed, Ok(Some(Message::Available(vec![place("q", None), second]))));
        let upper = format!(r#"{{"queue":"q","tenant":"{}"}}"#, TENANT.to_uppercase());
        let queue = QueueName { queue: "q".to_owned(), tenant: tenant() };
        assert_eq!(Message::parse(10, upper.as_bytes()), Ok(Some(Message::ConfigSet(queue))));
    }

    #[test]
    fn unknown_types_are_ignored() {
        for tag in [0, 4, 6, 7, 9, 12, 99, 255] {
            assert_eq!(Message::parse(tag, b"anything"), Ok(None), "{tag}");
        }
    }

    #[test]
    fn an_invalid_payload_is_an_error() {
        for (tag, payload) in [
            (1, "{}"),
            (1, r#"{"queue":"q","tenant":"nobody"}"#),
            (2, "[]"),
            (5, r#"{"items":7}"#),
            (10, "not JSON"),
            (20, r#"{"op":"drop","queue":"q"}"#),
            (40, "{}"),
            (41, r#"{"enabled":"yes"}"#),
            (1, &format!(r#"{{"queue":"{}"}}"#, "q".repeat(NAME_BYTES_MAX + 1))),
            (20, &format!(r#"{{"op":"reset","queue":"{}"}}"#, "q".repeat(NAME_BYTES_MAX + 1))),
        ] {
            assert_eq!(Message::parse(tag, payload.as_bytes()), Err(MessageError { tag }), "{tag} {payload}");
        }
    }
}
