//! Which [features](queen_contracts::features) the store has, as a shard asks for them.

use queen_contracts::{
    ControlAsk, Feature,
    store::{StoreAnswer, StoreAsk},
};

use crate::shard::Shard;

impl Shard {
    /// Whether a feature is known to be on. It may have been turned on at another broker within the last second, or the
    /// store may not have been read yet.
    pub(crate) fn has_feature(&self, feature: Feature) -> bool {
        self.grants.features().is_some_and(|on| on.contains(feature))
    }

    /// Whether a feature is on now. This waits for the store only if it is not known to be. `None` if the store cannot
    /// tell, so the client should try again.
    pub(crate) async fn confirm_feature(&self, feature: Feature) -> Option<bool> {
        if self.has_feature(feature) {
            return Some(true);
        }
        match self.store.ask(StoreAsk::Control(Box::new(ControlAsk::LoadFeatures))).ok()?.await.answer {
            StoreAnswer::Control { control, .. } => Some(control.features.contains(feature)),
            StoreAnswer::Unavailable(_) => None,
            other => unreachable!("asked for the features, got {other:?}"),
        }
    }
}
