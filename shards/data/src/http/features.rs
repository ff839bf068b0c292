//! The handler that lists the features of the store and turns them on.

use std::rc::Rc;

use queen_contracts::{ControlAsk, Feature, Features};
use queen_wire::{body::parse_features, json::write::member};

use crate::{
    http::{
        Edge,
        dispatch::{Call, HandlerOutcome},
        reply::Reply,
        routes::Route,
    },
    shard::error::{ApiError, Code},
};

impl Edge {
    /// Lists the features that this broker knows, after turning on those in the body of a PUT.
    pub(crate) fn features(self: &Rc<Self>, call: &Call<'_>) -> Result<HandlerOutcome, ApiError> {
        let ask = match call.frame.route {
            Route::EnableFeatures => ControlAsk::Enable(features_in_body(call)?),
            _ => ControlAsk::Load,
        };
        self.ask_control(call, ask, |control, _| {
            Reply::object(200, |body| {
                member(body, "features").array(Feature::ALL, |feature, value| {
                    value.object(|body| {
                        member(body, "name").plain(feature.name());
                        member(body, "enabled").boolean(control.features.contains(feature));
                        member(body, "description").text(feature.description());
                    });
                });
            })
        })
    }
}

fn features_in_body(call: &Call<'_>) -> Result<Features, ApiError> {
    let names = parse_features(call.request.body, call).map_err(|error| ApiError::bad_request(&error))?;
    Features::of_names(names).map_err(|unknown| {
        let message = format!("`enable` has unknown features ({unknown}): this broker knows {}", Features::ALL);
        ApiError::new(Code::BadRequest, message)
    })
}

/// The error for features that stay off because of these brokers.
pub(super) fn older_brokers(brokers: &[String]) -> ApiError {
    let message = format!(
        "Nothing was turned on, because an older broker uses the database: {}. Upgrade or stop it first",
        brokers.join("; ")
    );
    ApiError::new(Code::OlderBroker, message)
}
