//! The queries that write rows which the log does not cache. Each is idempotent, unless it says otherwise.

use std::sync::Arc;

use queen_ids::{QueueKey, TenantId};
use queen_model::{
    encryption::{KeyId, KeyTable, PlainWrites, Seal},
    id::QueueId,
    kafka::groups::{NodeRow, TakenGroup, Takeover},
    stream::{StreamId, StreamQuery},
};

use crate::{Control, ControlAsk, DurableUsage, store::Declaration, users::Step};

crate::queries! {
    /// Any write.
    enum AnyWrite;

    /// Stores a declaration in place of the queue's earlier one, and returns what is stored. An amendment keeps the earlier
    /// options that it does not name.
    Declare { declaration: Declaration, is_amendment: bool } -> Declaration;
    /// Deletes a queue's declaration. Returns whether there was one, and the store's time in milliseconds since 1970.
    Undeclare { key: QueueKey } -> (bool, u64);
    /// Changes a switch, a grant or features. Returns all of them, and whether anything changed. If older brokers keep
    /// a feature from being turned on, the error names them.
    ChangeControl { ask: ControlAsk } -> Result<(Control, bool), Vec<String>>;
    /// Adds to what tenants have used, and returns the sums. It is not idempotent: if it fails, it may have been done.
    AddUsage { used: Vec<(TenantId, DurableUsage)> } -> Vec<(TenantId, DurableUsage)>;
    /// Stores changes of users, rules and client quotas. `false` if the tenant's head is not the expected one. It is not
    /// idempotent either.
    StoreUserRows { step: Box<Step> } -> bool;

    /// Replaces the query with this id if it still has `replaced_hash`. Without that, adds it unless its name is taken or its
    /// tenant has [too many](queen_model::stream::QUERIES_MAX). Returns whether it was written.
    PutStream { query: StreamQuery, replaced_hash: Option<Arc<str>> } -> bool;
    /// Removes a query, and leaves its state.
    RemoveStream { id: StreamId } -> ();
    /// Removes [some](queen_model::stream::CLEAR_ROWS) of a query's state. Returns whether there may be more.
    ClearState { query: StreamId } -> bool;

    /// Gives a Kafka group a new coordinator, and creates it if necessary. The error is the group's higher fence.
    TakeGroup { takeover: Takeover } -> Result<TakenGroup, i64>;
    /// Renews a broker's row in the registry, unless another live broker has its id. Returns the cluster's live brokers, with
    /// what is left of their leases.
    RenewNode { cluster: Arc<str>, own: NodeRow } -> Vec<NodeRow>;
    /// Removes a broker's row, if it is still its own.
    RemoveNode { cluster: Arc<str>, own: NodeRow } -> ();

    /// Tells other brokers that this one writes with a seal, and then reads the list of keys.
    RenewSeal { seal: Seal } -> KeyTable;
    /// Lists a seal for those of the queues that need no other keys than the `known` ones, and reads the rows of all of them.
    RegisterSeal { seal: Seal, known: Vec<KeyId>, queues: Vec<QueueId> } -> KeyTable;
    /// Lists plaintext anew for those of these queues that ask for encryption. Returns whether there were any.
    RelistPlaintext { plain: PlainWrites } -> bool;
    /// Gives `encryptionEnabled` to a page of the queues that lack it. Returns whether there were any.
    RequireEncryption -> bool;
}
