//! Measures what each queue stores, while something scrapes the metrics.
//!
//! That reads the row of every segment. So it goes in small pages, and rests after each for many times as long.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_contracts::{
    meters::{QueueSize, QueueSizes, Size},
    queries::reads::MeasureSegments,
};
use queen_model::store::StoreFailure;
use queen_runtime as rt;

use crate::{database::Database, role::queries::Queries};

const PAGE_SEGMENTS: u32 = 256;
const REST_FACTOR: u32 = 100;

/// The longest rest. A page that takes so long has mostly waited.
const REST_MAX: Duration = Duration::from_secs(1);

/// The shortest pause between two measurements.
const PAUSE: Duration = Duration::from_secs(10);

/// The latest sizes.
pub(super) struct Sizes {
    names_max: usize,
    latest: Arc<QueueSizes>,
    /// `None` while a measurement runs.
    due: Option<Instant>,
}

impl Sizes {
    pub(super) fn new(names_max: usize) -> Self {
        Self { names_max, latest: Arc::default(), due: Some(Instant::now()) }
    }

    pub(super) fn latest(&self) -> Arc<QueueSizes> {
        Arc::clone(&self.latest)
    }

    pub(super) fn measure_if_due(&mut self, database: &Queries) {
        if self.due.take_if(|due| *due <= Instant::now()).is_some() {
            database.spawn(measure(Database::clone(database), self.names_max), |role, measured| {
                role.meters.sizes.due = Some(Instant::now() + PAUSE);
                match measured {
                    Ok(sizes) => role.meters.sizes.latest = Arc::new(sizes),
                    Err(failure) => tracing::debug!("sizes of queues not measured: {failure}"),
                }
            });
        }
    }
}

async fn measure(database: Database, names_max: usize) -> Result<QueueSizes, StoreFailure> {
    let (mut largest, mut total) = (BinaryHeap::new(), Size::default());
    let mut rank = |complete: Option<QueueSize>| {
        largest.extend(complete.map(Reverse));
        if largest.len() > names_max {
            largest.pop();
        }
    };
    let (mut from, mut current) = (Default::default(), None::<QueueSize>);
    loop {
        let since = Instant::now();
        let page = database.query(MeasureSegments { from, limit: PAGE_SEGMENTS }).await?;
        for part in page.sizes {
            total += part.size;
            match &mut current {
                Some(sum) if (sum.tenant, &sum.queue) == (part.tenant, &part.queue) => sum.size += part.size,
                _ => rank(current.replace(part)),
            }
        }
        let Some(next) = page.next else { break };
        from = next;
        rt::sleep(REST_MAX.min(since.elapsed() * REST_FACTOR)).await;
    }
    rank(current);
    Ok(QueueSizes { largest: largest.into_iter().map(|Reverse(size)| size).collect(), total })
}
