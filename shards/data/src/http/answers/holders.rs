//! The answers about who holds a queue's messages: leases, and the members of Kafka's groups.

use super::{
    live::MISSING,
    shape::{
        Kind::{self, Boolean, Count, Integer, Is, List, OrNull, Text, Time, Word},
        always, maybe, shape,
    },
};

const HOLDER: Kind = shape(
    "LeaseHolder",
    "The client that has taken a lease.",
    &[
        always(
            "broker",
            Text,
            "The id of the broker that has granted it. That may be the queue's home, and not the one that the holder is connected to.",
        ),
        always("protocol", Word(&["http", "kafka", "rembus"]), "What the client speaks."),
        always("address", OrNull(&Text), "The peer of its connection, which may be a proxy. Null on a Unix socket."),
        always("user", OrNull(&Text), "Its user or the subject of its token, if it has one."),
        always("client", OrNull(&Text), "Kafka's client id, or the name of a Rembus component. Null over HTTP."),
    ],
);

const PARTITION: Kind = shape(
    "LeasedPartition",
    "What a lease holds of one partition.",
    &[
        always("partition", Text, "The partition's name."),
        always(
            "firstOffset",
            OrNull(&Count),
            "That of its first message. Null if a stream has claimed an idle partition.",
        ),
        always("lastOffset", OrNull(&Count), "That of its last one, or null."),
        always("messages", Count, "The number of offsets that it holds there."),
    ],
);

const LEASE: Kind = shape(
    "LiveLease",
    "A lease that has neither ended nor expired.",
    &[
        always("id", Text, "Names it for a release. It is not the `leaseId`, and no ack takes it."),
        always("group", Text, "The consumer group."),
        always("takenAt", Time, "When it was taken. In a share group, when it was last renewed."),
        always("ageMs", Count, "The time since then."),
        always("expiresAt", Time, "When it expires, unless it is renewed."),
        always("expiresInMs", Count, "The time until then."),
        always("messages", Count, "The number of offsets that it holds."),
        always("partitionCount", Count, "The number of its partitions."),
        always("partitions", List(&PARTITION), "Up to 16 of them."),
        always("holder", OrNull(&HOLDER), "Who has taken it. Null if no broker that has answered knows."),
    ],
);

pub(crate) const LEASES: Kind = shape(
    "LeaseList",
    "The leases of a queue.",
    &[
        always("queue", Text, "The queue."),
        always("leases", List(&LEASE), "The oldest first."),
        always("more", Boolean, "Whether `limit` has left out younger ones."),
        always("next", OrNull(&Count), "An answer covers 100,000 partitions. The `after` for further ones, or null."),
        MISSING,
    ],
);

const GIVEN_UP: Kind = shape(
    "ReleasedMessage",
    "The message that a release has made a dead letter.",
    &[always("partition", Text, "The partition's name."), always("offset", Count, "Its offset.")],
);

pub(crate) const RELEASED: Kind = shape(
    "LeaseReleased",
    "The result of releasing a lease.",
    &[
        always("success", Is(true), "Always true."),
        always("consumerGroup", Text, "The group's name."),
        always("queueName", Text, "The queue."),
        always("released", Boolean, "Whether this request has ended the lease. If not, it has changed nothing."),
        always("partitions", Count, "The number of partitions that it held."),
        always("messages", Count, "The number of offsets that it held."),
        maybe(
            "deadLetter",
            OrNull(&GIVEN_UP),
            "With `dlq`: the message, or null if this request has made no dead letter.",
        ),
    ],
);

const ASSIGNED: Kind = shape(
    "AssignedPartitions",
    "A member's partitions of one queue.",
    &[always("queue", Text, "The queue."), always("partitions", List(&Integer), "Their indexes.")],
);

const MEMBER: Kind = shape(
    "KafkaMember",
    "A member of a Kafka group.",
    &[
        always("clientId", Text, "Its `client.id`."),
        always("host", Text, "Its IP address."),
        always("instanceId", OrNull(&Text), "Its `group.instance.id`, if it has one."),
        always("assignment", List(&ASSIGNED), "Its partitions."),
    ],
);

pub(crate) const MEMBERS: Kind = shape(
    "KafkaMemberList",
    "The members of a Kafka group.",
    &[
        always("group", Text, "The group's name."),
        always("members", List(&MEMBER), "Empty for other groups, and for those that a facade coordinates."),
        always("more", Boolean, "Whether the list was cut off, at 1 MiB."),
    ],
);
