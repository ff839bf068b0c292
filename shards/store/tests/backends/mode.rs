//! The suite runs in several modes: with the features `bodiesApart` and `journal` off, on, and turned off and on between the
//! jobs of each test. A test need not know which.

use std::{cell::Cell, time::Duration};

use queen_contracts::{
    ControlAsk, Feature, Features,
    queries::{reads::LoadControl, writes::ChangeControl},
};
use queen_model::store::{Append, Done, StoreFailure, Work};
use queen_runtime as rt;

use crate::rig::{BODY_BYTES, Rig};

/// Counts the segments whose bodies lie outside their rows.
pub const APART: &str = "SELECT count(*) FROM @segment WHERE holder IS NOT NULL";

/// How the feature is set during a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// As in a store of an older release.
    Off,
    /// As in a store from before the journal.
    Files,
    /// As in a new store.
    On,
    /// On until a body has gone apart. From then on, every second job that appends has a change beside it.
    Switched,
}

impl Mode {
    /// The features of the new store.
    pub fn features(self) -> Features {
        match self {
            Self::Off => Features::NONE,
            Self::Files => Feature::BodiesApart.into(),
            Self::On | Self::Switched => Features::from(Feature::BodiesApart) | Feature::Journal.into(),
        }
    }
}

/// Applies a mode to the jobs of one test.
pub struct Switcher {
    mode: Mode,
    /// The jobs that have stored a large body.
    stored: Cell<u32>,
}

impl Switcher {
    pub fn new(mode: Mode) -> Self {
        Self { mode, stored: Cell::new(0) }
    }

    /// Runs a job, with a change of the feature beside it if one is due.
    pub async fn run(&self, rig: &Rig, work: Work) -> Result<Done, StoreFailure> {
        let (large, stored) = (large_appends(&work), self.stored.get());
        let is_due = self.mode == Mode::Switched && large.contains(&true) && stored % 2 == 1;
        let feature = if stored % 8 < 4 { Feature::Journal } else { Feature::BodiesApart };
        let change = is_due.then(|| rig.query(turn_features(feature.into(), stored % 4 == 3)));
        let outcome = rig.outcome(rig.start(work)).await;
        if let Some(change) = change {
            change.await.expect(NO_OLDER_BROKER);
        }
        if matches!(&outcome, Ok(done) if has_stored_one(done, &large)) {
            if stored == 0 && self.mode != Mode::Off {
                assert!(rig.count(APART) > 0, "the first large body has stayed in its row");
            }
            self.stored.set(stored + 1);
        }
        outcome
    }

    /// After a test that has switched, the store has to get rid of whatever the test has left apart.
    pub async fn finish(&self, rig: &Rig) {
        if self.mode == Mode::Switched {
            turn_off_completely(rig).await;
        }
    }
}

/// For each append of a batch, or each bundle, whether it has a large body.
fn large_appends(work: &Work) -> Vec<bool> {
    let is_large = |append: &Append| append.data.len() >= BODY_BYTES && append.data.format().is_some();
    match work {
        Work::Commit(batch) => batch.appends.iter().map(is_large).collect(),
        Work::Bundles(bundles) => bundles.iter().map(|bundle| bundle.appends.iter().any(is_large)).collect(),
        _ => Vec::new(),
    }
}

fn has_stored_one(done: &Done, large: &[bool]) -> bool {
    match done {
        Done::Committed(batch) => batch.stamps.iter().zip(large).any(|(stamp, &large)| large && stamp.is_some()),
        Done::Bundled(bundled) => bundled.outcomes.iter().zip(large).any(|(outcome, &large)| large && outcome.is_ok()),
        _ => false,
    }
}

/// The query that turns both features on, or begins to turn them off.
pub fn turn(on: bool) -> ChangeControl {
    turn_features(Mode::On.features(), on)
}

fn turn_features(features: Features, on: bool) -> ChangeControl {
    ChangeControl { ask: if on { ControlAsk::Enable(features) } else { ControlAsk::Disable(features) } }
}

/// Why turning a feature on succeeds.
pub const NO_OLDER_BROKER: &str = "no older broker is connected";

/// Turns them off, and waits until they are. Then every body is in its row.
pub async fn turn_off_completely(rig: &Rig) {
    let (mut control, _) = rig.query(turn(false)).await.expect(NO_OLDER_BROKER);
    for _ in 0..6000 {
        if (control.features & Mode::On.features()).is_empty() {
            assert_eq!((control.leaving, rig.count(APART)), (Features::NONE, 0));
            return;
        }
        // The journal seals its files only while the database is polled, which the store role always does. No job has this number.
        let _elapsed = rt::timeout(Duration::from_millis(20), rig.outcome(0)).await;
        control = rig.query(LoadControl).await;
    }
    panic!("the feature is still on, with {} bodies apart", rig.count(APART));
}
