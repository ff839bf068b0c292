//! The handler that lists the features of the store and turns them on or off, and the check of requests that need one.

use std::{borrow::Cow, rc::Rc};

use queen_contracts::{ControlAsk, Feature, Features};
use queen_wire::{
    body::{FeatureChange, parse_features},
    json::write::member,
};

use crate::http::handler::{ApiError, Call, Code, Edge, HandlerResult, Reply, Route, append_array};

impl Edge {
    /// Lists the features that this broker knows, after the change in the body of a PUT.
    pub(crate) fn features(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let ask = match call.frame.route {
            Route::ChangeFeatures => change_in_body(call)?,
            _ => ControlAsk::Load,
        };
        self.ask_control(call, ask, |control, _| {
            Reply::object(200, |body| {
                append_array(body, "features", Feature::ALL, |body, feature| {
                    member(body, "name").plain(feature.name());
                    member(body, "enabled").boolean(control.features.contains(feature));
                    member(body, "disabling").boolean(control.leaving.contains(feature));
                    member(body, "description").text(feature.description());
                });
            })
        })
    }

    /// Refuses a request unless a feature is on. `what` names the part of it that needs that.
    pub(crate) async fn require_feature(&self, feature: Feature, what: &str) -> Result<(), ApiError> {
        match self.confirm_feature(feature).await {
            Some(true) => Ok(()),
            Some(false) => {
                let (name, remedy) = (feature.name(), feature.remedy());
                Err(ApiError::bad_request(format!("{what} needs the store feature {name}: {remedy}")))
            }
            None => {
                Err(ApiError::new(Code::StoreUnavailable, format!("the store cannot tell whether it takes {what}")))
            }
        }
    }
}

fn change_in_body(call: &Call<'_>) -> Result<ControlAsk, ApiError> {
    match parse_features(call.request.body, call).map_err(ApiError::bad_request)? {
        FeatureChange::Enable(names) => known("enable", names).map(ControlAsk::Enable),
        FeatureChange::Disable(names) => {
            let features = known("disable", names)?;
            if let Some(lasting) = features.iter().find(|feature| !feature.is_reversible()) {
                let message = format!("The feature {} cannot be turned off, so nothing was changed", lasting.name());
                return Err(ApiError::new(Code::BadRequest, message));
            }
            Ok(ControlAsk::Disable(features))
        }
    }
}

fn known(field: &str, names: Vec<Cow<'_, str>>) -> Result<Features, ApiError> {
    Features::of_names(names).map_err(|unknown| {
        let message = format!("`{field}` has unknown features ({unknown}): this broker knows {}", Features::ALL);
        ApiError::new(Code::BadRequest, message)
    })
}
