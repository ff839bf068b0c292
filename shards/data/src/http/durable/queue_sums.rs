//! GET resources/namespaces, tasks and overview: sums over all queues of a tenant, which are read page by page.

use std::{collections::BTreeMap, rc::Rc, sync::Arc};

use queen_auth::Operation;
use queen_contracts::queries::reads::ListQueues;
use queen_ids::TenantId;
use queen_listener::net::shared_reads::SharedReads;
use queen_model::{
    clearance::Clearance,
    read::{Counts, QueueStats},
    request::Failure,
};
use queen_wire::json::write::member;

use super::{
    resources::{append_counts, next_page},
    status::now_us,
};
use crate::http::handler::{ApiError, Call, Edge, HandlerResult, Reply, Route, append_array};

/// Clients that ask at the same time, and see the same queues, share the sums.
pub(crate) type SharedSums = SharedReads<(TenantId, Clearance), Result<Rc<Sums>, Failure>>;

/// The sums of a tenant's queues.
#[derive(Default)]
pub(crate) struct Sums {
    all: Sum,
    by_namespace: BTreeMap<Arc<str>, Sum>,
    /// Without the queues that have no task.
    by_task: BTreeMap<Arc<str>, Sum>,
}

#[derive(Default)]
struct Sum {
    queues: u64,
    partitions: u64,
    counts: Counts,
}

impl Edge {
    pub(crate) fn sum_queues(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (edge, route) = (Rc::clone(self), call.frame.route);
        let of = (call.tenant, call.guard.list_filter(Operation::Describe, None)?);
        Ok(call.respond_with(async move {
            let reader = Rc::clone(&edge);
            let sums = edge.queue_sums.read(of, move |of| Rc::clone(&reader).read_sums(of)).await;
            let shared = sums.map_err(|failure| ApiError::failed(&failure))?;
            let _turn = edge.serial.queue_reports.turn().await;
            let (sums, rows) = (&*shared, shared.by_namespace.len() + shared.by_task.len());
            let reply = Reply::list(rows, |body| match route {
                Route::Namespaces => append_grouped(body, &sums.by_namespace, ["namespaces", "namespace"]),
                Route::Tasks => append_grouped(body, &sums.by_task, ["tasks", "task"]),
                _ => append_overview(body, sums),
            })
            .await;
            if let Some(Sums { by_namespace, by_task, .. }) = Rc::into_inner(shared) {
                queen_runtime::drop_all(by_namespace.into_iter().chain(by_task)).await;
            }
            Ok(reply)
        }))
    }

    async fn read_sums(self: Rc<Self>, (tenant, clearance): (TenantId, Clearance)) -> Result<Rc<Sums>, Failure> {
        let (mut sums, mut after, max_bytes) = (Sums::default(), None, self.node.config.list_bytes_max());
        loop {
            let queues =
                self.store.query(ListQueues { tenant, after, max_bytes, clearance: clearance.clone() }).await?;
            after = next_page(&queues, max_bytes);
            for queue in queues {
                sums.add(&queue);
                queen_coop::spend(1);
                queen_runtime::yield_if_spent().await;
            }
            if after.is_none() {
                return Ok(Rc::new(sums));
            }
        }
    }
}

impl Sums {
    fn add(&mut self, queue: &QueueStats) {
        self.all.add(queue);
        self.by_namespace.entry(Arc::clone(&queue.row.namespace)).or_default().add(queue);
        if !queue.row.task.is_empty() {
            self.by_task.entry(Arc::clone(&queue.row.task)).or_default().add(queue);
        }
    }
}

impl Sum {
    fn add(&mut self, queue: &QueueStats) {
        self.queues += 1;
        self.partitions += queue.partitions;
        self.counts.total += queue.counts.total;
        self.counts.pending += queue.counts.pending;
        self.counts.processing += queue.counts.processing;
        self.counts.unfinished += queue.counts.unfinished;
        self.counts.dead += queue.counts.dead;
    }
}

/// `list` is the name of the array, and `item` that of the key in its elements.
fn append_grouped(body: &mut Vec<u8>, sums: &BTreeMap<Arc<str>, Sum>, [list, item]: [&str; 2]) {
    append_array(body, list, sums, |body, (name, sum)| {
        member(body, item).text(name);
        member(body, "queues").number(sum.queues);
        member(body, "partitions").number(sum.partitions);
        member(body, "messages").object(|body| {
            member(body, "total").number(sum.counts.total);
            member(body, "pending").number(sum.counts.pending);
        });
    });
}

fn append_overview(body: &mut Vec<u8>, sums: &Sums) {
    let namespaces = sums.by_namespace.len() - usize::from(sums.by_namespace.contains_key(""));
    member(body, "queues").number(sums.all.queues);
    member(body, "partitions").number(sums.all.partitions);
    member(body, "namespaces").number(namespaces as u64);
    member(body, "tasks").number(sums.by_task.len() as u64);
    append_counts(body, "messages", sums.all.counts);
    member(body, "lag").object(|body| {
        for name in ["time", "offset"] {
            member(body, name).json(b"{\"avg\":0,\"min\":0,\"max\":0,\"median\":0}");
        }
    });
    member(body, "throughput").json(b"{\"ingestedPerSecond\":0,\"processedPerSecond\":0}");
    member(body, "statsAge").number(0);
    member(body, "timestamp").time_with_ms(now_us());
}

#[cfg(test)]
mod tests {
    use super::{
        super::resources::tests::{COUNTS, queue, text},
        *,
    };

    fn sums(queues: &[QueueStats]) -> Sums {
        let mut sums = Sums::default();
        queues.iter().for_each(|queue| sums.add(queue));
        sums
    }

    #[test]
    fn queues_are_summed_by_namespace() {
        let queues = [queue("a", "n", "", COUNTS), queue("b", "m", "", COUNTS), queue("c", "n", "", COUNTS)];
        assert_eq!(
            text(|body| append_grouped(body, &sums(&queues).by_namespace, ["namespaces", "namespace"])),
            r#"{"namespaces":[{"namespace":"m","queues":1,"partitions":2,"messages":{"total":10,"pending":4}},{"namespace":"n","queues":2,"partitions":4,"messages":{"total":20,"pending":8}}]}"#
        );
    }

    #[test]
    fn the_overview_sums_everything() {
        let queues = [queue("a", "n", "t", COUNTS), queue("b", "n", "", COUNTS)];
        let text = text(|body| append_overview(body, &sums(&queues)));
        let expected = r#"{"queues":2,"partitions":4,"namespaces":1,"tasks":1,"messages":{"total":20,"pending":8,"processing":4,"completed":10,"failed":null,"deadLetter":2},"lag":{"time":{"avg":0,"#;
        assert!(text.starts_with(expected), "{text}");
    }
}
