//! Runs the jobs of maintenance, on the thread of its scheduler. They block on the disk and on the writer, but not on the bucket.

use std::sync::Arc;

use futures_channel::mpsc::UnboundedReceiver;
use futures_util::StreamExt;
use queen_contracts::queries::Output;
use queen_storage::{
    job::{Job, SpaceStep},
    outcomes::Outcomes,
};

use super::readers::Reading;
use crate::{
    bodies::{housekeeper::Housekeeper, writers::Writers},
    queries::at_once,
};

/// The embedded store's part of the thread of maintenance. The store cannot close before it is dropped.
pub struct Maintainer {
    /// Each job of maintenance waits for its query, which limits their number.
    pub(super) jobs: UnboundedReceiver<(u64, Job)>,
    pub(super) reading: Reading,
    pub(super) housekeeper: Housekeeper,
    pub(super) writers: Writers,
    pub(super) outcomes: Arc<Outcomes>,
}

impl Maintainer {
    /// Runs jobs until the store closes.
    pub async fn serve(mut self) {
        while let Some((number, job)) = self.jobs.next().await {
            let result = match &job {
                Job::Maintenance(query) => {
                    self.reading.catch_up().and_then(|()| at_once(query.run(&self.reading.file(Some(&self.writers)))))
                }
                Job::Space(step) => Ok(Output::of::<SpaceStep>(self.housekeeper.take(*step))),
                _ => unreachable!("other threads run all other jobs"),
            };
            self.reading.finish(number, job, result, &self.outcomes);
        }
    }
}
