//! Follows the features of the store. While one is off, any broker on a shared database may turn it on, so they are read
//! every second. So they are while one is being turned off. The log says which are off, and when that changes.

use std::time::{Duration, Instant};

use queen_contracts::{Control, Feature, Features};

use super::{control::ControlState, queries::Queries};

const INTERVAL: Duration = Duration::from_secs(1);

/// What the role has seen of the features.
pub(super) struct FeatureWatch {
    /// Those that a new store would have got.
    of_new_store: Features,
    /// Those that were on at the last turn. `None` until the database was read.
    seen: Option<Features>,
    due: Option<Instant>,
}

impl FeatureWatch {
    pub(super) fn new(of_new_store: Features) -> Self {
        Self { of_new_store, seen: None, due: None }
    }

    /// Logs changes, and has the features read if that is due. Returns when it is due next.
    pub(super) fn turn(&mut self, control: &mut ControlState, database: &Queries) -> Option<Instant> {
        let &Control { features: on, leaving, .. } = control.known()?;
        let is_journal_idle = on.contains(Feature::Journal) && !on.contains(Feature::BodiesApart);
        if self.seen != Some(on) && is_journal_idle && !database.is_shared() {
            tracing::warn!("the store feature journal has no effect while bodiesApart is off");
        }
        match self.seen.replace(on) {
            None => self.log_start(on),
            Some(before) if before != on => tracing::info!(features = %on, "the features of the store have changed"),
            Some(_) => {}
        }
        let may_be_turned_on = on != Features::ALL && database.is_shared();
        if !may_be_turned_on && leaving.is_empty() {
            return None;
        }
        let now = Instant::now();
        if self.due.take_if(|due| *due <= now).is_some() {
            control.reload_features(database);
        }
        Some(*self.due.get_or_insert(now + INTERVAL))
    }

    fn log_start(&self, on: Features) {
        for feature in Features::ALL.without(on).iter() {
            let (name, remedy) = (feature.name(), feature.remedy());
            tracing::info!(
                "the store feature {name} is off (QUEEN_STORE_FEATURES only counts for a new store); {remedy}"
            );
        }
        let unwanted = on.without(self.of_new_store);
        if !unwanted.is_empty() {
            tracing::warn!(features = %unwanted, "features of the store stay on: QUEEN_STORE_FEATURES only counts for a new store");
        }
    }
}
