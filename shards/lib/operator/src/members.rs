//! The members that a view of the cluster lacks.

use serde_json::Value;

use crate::output::cells::{elements, plain};

/// A sentence for each member in the list `missing` of an answer.
pub(crate) fn missing(answer: &Value) -> Vec<String> {
    let members = elements(&answer["missing"]).iter();
    members.map(|member| format!("{} is missing: {}", plain(&member["id"]), plain(&member["error"]))).collect()
}
