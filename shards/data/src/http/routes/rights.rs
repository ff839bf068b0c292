//! The rights that a row can name.

use queen_auth::Operation;

/// What a handler has to check on a broker with users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Right {
    /// An operation on the queues that the request names.
    Queue(Operation),
    /// An operation on the groups that it names.
    Group(Operation),
    /// An operation on the tenant.
    Cluster(Operation),
    /// An operation on the queue of a partition, which has to be looked up by its id.
    Partition(Operation),
    /// An operation on the group of a stream's stored query, and Read on its source.
    Stream(Operation),
    /// For a reply: Read on the queue that its inbox remembers.
    Inbox,
    /// A list leaves out the queues without this operation.
    Filter(Operation),
    /// The caller's rights go along to the engine or the store, which apply them to what they find.
    Clearance,
    /// What each push, ack, key and timer of a transaction needs.
    Items,
    /// Each part needs the rights of its own route.
    Parts,
    AnyOf(&'static [Right]),
}

/// Describes rights for the reference. `None` if there are none, or if their row has to explain them.
pub(super) fn in_words(rights: &[Right]) -> Option<String> {
    Some(match *rights {
        [Right::Queue(operation) | Right::Partition(operation)] => format!("{operation} on the queue"),
        [Right::Group(operation)] => format!("{operation} on the group"),
        [Right::Cluster(operation)] => format!("{operation} on the cluster"),
        [Right::Filter(operation)] => format!("none, but it leaves out the queues without {operation}"),
        [Right::Queue(one), Right::Group(other)] if one == other => format!("{one} on the queue and on the group"),
        [first, _, ..] => format!("{}, and {}", in_words(&[first])?, in_words(&rights[1..])?),
        _ => return None,
    })
}
