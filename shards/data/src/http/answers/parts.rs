//! The members about the spool, timers, locks, encryption, compaction and tiering, which `/status` and the live view share.

use super::shape::{
    Entry,
    Kind::{self, Boolean, Count, List, OrNull, Text, Word},
    always, maybe, shape,
};

const SPOOL: Kind = shape(
    "SpoolStatus",
    "The pushes that this broker keeps on its disk for the database.",
    &[
        always(
            "state",
            Word(&["healthy", "full", "stalled"]),
            "`full` refuses pushes, and `stalled` keeps failing to hand them to the database.",
        ),
        always("pendingMessages", Count, "The messages that wait."),
        always("bytes", Count, "The size of its files."),
        always("maxBytes", Count, "The limit of that."),
        always("failedFiles", Count, "The files that it has set aside for an operator."),
        always("buffered", Count, "The messages that it has taken since the start."),
        always("drained", Count, "Those that it has handed to the database."),
        always("rejectedPushes", Count, "The pushes that it could not write."),
    ],
);

const TIMERS: Kind = shape(
    "TimersStatus",
    "The timers of the store. `scheduled` and the members after it count what this broker has done since its start.",
    &[
        always("scheduling", Boolean, "Whether timers may be scheduled."),
        always("firing", Boolean, "Whether they fire. False if that is switched off, and during push maintenance."),
        always("pending", Count, "The number of timers, a few seconds ago at most."),
        always("bytes", Count, "The size of their messages."),
        always("overdueMs", Count, "For how long the first one has been due, or 0."),
        always("scheduled", Count, "Timers that were scheduled, also in place of others."),
        always("cancelled", Count, "Timers that were cancelled."),
        always("fired", Count, "Timers that have stored their message."),
        always("duplicates", Count, "Timers whose partition had a message with their `txn` already."),
        always("postponed", Count, "Attempts to fire that have failed and are repeated."),
        always("dead", Count, "Timers that have become dead letters."),
    ],
);

const LOCKS: Kind = shape(
    "LocksStatus",
    "The operations on locks at this broker since its start.",
    &[
        always("enabled", Boolean, "Whether calls on keys and locks are served."),
        always("acquired", Count, "Acquires that got a permit."),
        always("refused", Count, "Those that got none."),
        always("renewed", Count, "Renewals."),
        always("released", Count, "Releases."),
        always("lost", Count, "Renewals and releases whose token was no longer valid."),
        always("lostGuards", Count, "Transactions that were rolled back for that reason."),
    ],
);

const KEY_USE: Kind = shape(
    "EncryptionKeyUse",
    "A key that the store or this broker's spool needs.",
    &[
        always("id", Text, "Its id."),
        always("queues", Count, "The number of queues that may have payloads under it."),
        always("written", Boolean, "Whether a running broker writes with it."),
        always("spooled", Boolean, "Whether this broker's spool may have pushes under it from before its start."),
        always("missing", Boolean, "Whether this broker lacks it."),
    ],
);

const ENCRYPTION: Kind = shape(
    "EncryptionStatus",
    "The keys of encryption at rest, by their ids.",
    &[
        always("presentKey", OrNull(&Text), "The key with which this broker writes. Null if it has none."),
        always("previousKeys", List(&Text), "Its other keys."),
        always("keysInUse", OrNull(&List(&KEY_USE)), "No other key is needed. Null until the store was read."),
        always(
            "queuesWithPlaintext",
            Count,
            "The queues with `encryptionEnabled` that may have payloads which are not encrypted.",
        ),
    ],
);

const COMPACTION: Kind = shape(
    "CompactionStatus",
    "What this broker has done for compacted topics since its start.",
    &[
        always("runs", Count, "Compactions of a partition."),
        always("removedMessages", Count, "The messages that they have removed."),
        always("failingPartitions", Count, "The partitions that it has failed to compact."),
    ],
);

const DIRECT_WRITES: Kind = shape(
    "DirectWritesStatus",
    "The large batches of queues with `directWrites`, at this broker since its start.",
    &[
        always("uploads", Count, "The batches that went straight to the bucket."),
        always("bytes", Count, "Their size."),
        always("repeatedUploads", Count, "Those of them with a segment that had to be written again."),
        always("fallbacks", Count, "The batches that went to the database instead."),
        always("fallbackBytes", Count, "Their size."),
        always("fallingBack", Boolean, "Whether batches go to the database now."),
        always("reason", OrNull(&Text), "Why they do, or null."),
    ],
);

const TIER: Kind = shape(
    "TierStatus",
    "The bucket with old messages. Objects and sizes are those of all brokers, and reads this broker's since its start.",
    &[
        always("location", Text, "The bucket's URL."),
        always(
            "phase",
            Word(&["starting", "moving", "recalling", "following", "holding", "needsFeature", "refused", "failing"]),
            "What this broker does. With `following`, another one does the work. The last three need an operator.",
        ),
        always("problem", OrNull(&Text), "Why nothing moves, or null."),
        always("objects", Count, "The objects that are in use."),
        always("bytes", Count, "Their size."),
        always("liveBytes", Count, "How much of that was still needed at the last look."),
        always(
            "openObjects",
            Count,
            "The objects whose upload has not ended, including those reserved for direct writes.",
        ),
        always("condemnedObjects", Count, "The objects that wait for their deletion."),
        always("condemnedBytes", Count, "Their size."),
        always("localBytes", Count, "The local size that is compared with the limit."),
        always("localBytesMax", OrNull(&Count), "That limit, `QUEEN_TIER_LOCAL_BYTES`. Null if there is none."),
        always("reads", Count, "The ranges that were asked for."),
        always("failedReads", Count, "Reads that the bucket did not serve."),
        always("missingReads", Count, "Reads that have found their object missing."),
        always("damagedReads", Count, "Reads that have found it damaged."),
        maybe("directWrites", DIRECT_WRITES, "Direct writes. Missing for a broker of an older release."),
    ],
);

pub(super) const MEMBERS: &[Entry] = &[
    always("spool", SPOOL, "Its spool."),
    always("timers", TIMERS, "Timers."),
    always("locks", LOCKS, "Locks and semaphores."),
    always("encryption", ENCRYPTION, "Encryption at rest."),
    always("compaction", COMPACTION, "Compaction."),
    always("damagedSegments", Count, "The stored segments that its readers have found damaged in the last hour."),
    maybe("tier", TIER, "Tiering, if `QUEEN_TIER_URL` is set."),
];
