//! Maintenance: background work on stored data. Its jobs share one thread and one budget, and reach the
//! database through [queries](queen_storage::queries) like everybody else.
//!
//! | job | does |
//! |---|---|
//! | space | has the database take its [steps](SpaceStep) of getting space back |
//! | compaction | removes records that later ones with the same key replace |
//! | rotation | moves old payloads to the present encryption key |
//! | tier | moves old bodies to the bucket, and deletes dead objects |
//! | reserver | reserves object rows for direct writes |
//!
//! The jobs know the world only as a [`Host`], so a simulation can run them.

pub(crate) mod compaction;
mod rotation;
mod scheduler;
pub(crate) mod thread;
pub(crate) mod tier;

use std::{fmt::Debug, rc::Rc, sync::Arc, time::Duration};

use futures_util::future::{join, join5};
use queen_model::encryption::KeyRing;
use queen_storage::{
    job::SpaceStep,
    outcomes::Outcomes,
    tier::{TierConfig, reader::Reader},
};
use tokio::sync::Notify;

pub use self::scheduler::Host;
use self::{
    compaction::Compactor,
    rotation::Rotation,
    scheduler::{Context, Scheduler},
    tier::{mover::Mover, reserver::Reserver},
};

/// Compaction and the change of keys begin this long after the start, and a wake-up starts no round of compaction sooner
/// after the last one.
const START_PAUSE: Duration = Duration::from_secs(1);

/// The least pause between two looks for space that find nothing to do. Wake-ups may come with every commit.
const SPACE_PAUSE_MIN: Duration = Duration::from_millis(100);

/// What the jobs of a broker work with.
#[derive(Debug)]
pub struct Maintenance {
    /// Its encryption keys.
    pub keys: KeyRing,
    /// Whether other brokers may write to the database.
    pub is_shared: bool,
    /// Where wake-ups come from, and the figures of compaction go.
    pub outcomes: Arc<Outcomes>,
    /// Its bucket, if it has one, and where the figures of tiering go.
    pub tier: Option<(TierConfig, Arc<Reader>)>,
}

impl Maintenance {
    /// Runs all jobs. Drop the future to stop them: each can be given up at any point.
    pub async fn run(self, host: Rc<dyn Host>) {
        let Self { keys, is_shared, outcomes, tier } = self;
        let (scheduler, wakeups) = (Scheduler::new(host), &outcomes.wakeups);
        let space = async |step: SpaceStep, wakeup: &Notify| {
            let cx = scheduler.context();
            loop {
                let pause = cx.run(step).await.unwrap_or(Some(START_PAUSE));
                // A wake-up is kept until the round is over, because that may already be past the new work.
                if pause != Some(Duration::ZERO) {
                    cx.wait(pause, wakeup, SPACE_PAUSE_MIN).await;
                }
            }
        };
        let compaction = async |cx: Context| {
            let mut compactor = Compactor::new(keys.clone(), is_shared, Arc::clone(&outcomes), cx.now());
            let mut pause = START_PAUSE;
            loop {
                if cx.wait(Some(pause), &wakeups.compaction, START_PAUSE).await {
                    compactor.expect_work(&cx);
                }
                pause = compactor.round(&cx).await;
            }
        };
        let rotation = async |cx: Context| {
            let Some(mut rotation) = Rotation::new(keys.clone(), is_shared, cx.random()) else { return };
            let mut pause = START_PAUSE;
            loop {
                cx.sleep(pause).await;
                pause = rotation.step(&cx).await;
            }
        };
        let tier = async |cx: Context| {
            if let Some((config, reader)) = tier {
                let mover = Mover::new(config.clone(), Arc::clone(&reader), &cx);
                let reserver = Reserver::new(&config, reader.supply(), cx.now());
                join(mover.run(&cx), reserver.run(&scheduler.context())).await;
            }
        };
        join5(
            space(SpaceStep::FreeHolders, &wakeups.holders),
            space(SpaceStep::RemoveObsolete, &wakeups.obsolete),
            compaction(scheduler.context()),
            rotation(scheduler.context()),
            tier(scheduler.context()),
        )
        .await;
    }
}
