//! What each route needs of a user's rules, for the reference. A route without a line here does not compile, and
//! `tests/python/access/test_access_routes.py` holds every handler to its line.

use super::routes::Route;

impl Route {
    /// The rights that allow it without a role. `None` if only a role does.
    pub(crate) fn needs(self) -> Option<&'static str> {
        use Route::*;
        Some(match self {
            Push => "Write on the queue; for a reply, Read on the queue of its request",
            Request => "Write on the queue",
            DurablePush => "Write on each queue, and Create on one that does not exist",
            RecordTrace => "Write on the queue",
            Timers => "Write on each queue, Create on one that does not exist, and Read to replace or cancel a timer",
            Pop | WaitingPop | Ack | DurableAck | DurableAckBatch | ExtendLease | SeekGroup => {
                "Read on the queue and on the group"
            }
            SubscribeGroup => "Read on the group; it skips the queues without Read",
            DurablePop | DurableWaitingPop => {
                "Read on the queue and on the group, and Create if the queue does not exist"
            }
            Exchange | WaitingExchange | Transaction => "what each of its parts needs",
            Fetch | WaitingFetch => "Read on each queue, or Describe for offsets alone",
            Message | MessageTraces | ListTimers | PeekTimer => "Read on the queue",
            Letters | Messages | TraceNames | TracesByName => "none, but it leaves out the queues without Read",
            BufferStatus => "none, but it leaves out the counts without Describe on all queues",
            RetryLetter | CancelTimer => "Read and Write on the queue",
            Redrive => "Read and Write on the queue, and Write on `toQueue`, with Create if that does not exist",
            Depth | DurableDepth => "Describe on the queue, and on the group if one is named",
            DurableQueue | WaitingQueue | QueueStatus => "Describe on the queue, and DescribeConfigs for its options",
            ChangedPartitions => "Describe on each queue",
            Queues | DurableQueues | Namespaces | Tasks | Overview | Partitions | DurableStatus | QueueStatuses => {
                "none, but it leaves out the queues without Describe"
            }
            ConsumerGroups | LaggingGroups => "none, but it leaves out the groups and queues without Describe",
            ConsumerGroup => "Describe on the group; it leaves out the queues without Describe",
            Configure => "AlterConfigs on the queue, or Create if it is declared with these options already",
            DurableConfigure => {
                "Create on a new queue, or if nothing changes; otherwise AlterConfigs, Alter for its width, or Write for its first width"
            }
            Reset | Delete | DurableDelete | LogStart | DeleteLetters | DeleteLetter => "Delete on the queue",
            DeleteConsumerGroup => "Delete on the group",
            DeleteGroup | DeleteQueueGroup => "Delete on the group, and Read on the queue",
            GetKey => "Read on the key",
            Keys | PutKey | DeleteKey => "Read on each key, and Write too for a change",
            Locks | WaitingLock => "those of its keys in the namespace `queen-locks`",
            ListLocks => "none, but it leaves out the locks without Read",
            RegisterStream => "Read on the source queue and on the group `streams.NAME`, and Write on the sink",
            DeleteStream => "Read on the source queue, and Delete on the group `streams.NAME`",
            StreamState | StreamPartitions => "Read on the queue and on the group `streams.NAME`",
            StreamClaim => "Read on the queue, on the group `streams.NAME`, and on `consumer_group`",
            StreamCycle => {
                "Read on the queue, on the group `streams.NAME` and on `consumer_group`, and what its pushes need"
            }
            Users | User | Rules | Why => "Describe on the cluster",
            RefreshStats | AddUser | ChangeUser | DeleteUser | AddApiKey | DeleteApiKey | AddRules | DeleteRules => {
                "Alter on the cluster"
            }
            ClientQuotas => "DescribeConfigs on the cluster",
            PutClientQuota => "AlterConfigs on the cluster",
            WhoAmI
            | AuthCheck
            | EphemeralState
            | SwitchEphemeral
            | Quotas
            | Quota
            | PutQuota
            | DeleteQuota
            | DurableQuotas
            | DurableQuota
            | PutDurableQuota
            | DeleteDurableQuota
            | DurableUsage
            | Maintenance
            | SwitchMaintenance
            | PopMaintenance
            | SwitchPopMaintenance
            | KeysTimersState
            | SwitchKeysTimers
            | Features
            | ChangeFeatures
            | SharedState
            | MeshStats
            | Page
            | PageFile
            | OpenApi
            | Livez
            | Ready
            | Health
            | Status
            | Metrics
            | Analytics
            | SystemMetrics
            | WorkerMetrics
            | Live
            | Slow
            | Prometheus
            | Route::None => return Option::None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_decide_exactly_about_the_routes_whose_role_is_not_checked_beforehand() {
        for route in Route::ALL {
            assert_eq!(route.needs().is_some(), route.surface().has_resources(), "{route:?}");
        }
    }
}
