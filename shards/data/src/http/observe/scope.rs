//! Whom a view is about: the parameters `cluster` and `member`.

use crate::http::handler::{ApiError, Call, Code, Edge};

pub(super) enum Scope {
    Local,
    /// Another member, by its id.
    Member(String),
    Cluster,
}

impl Edge {
    pub(super) fn scope_of(&self, call: &Call<'_>) -> Result<Scope, ApiError> {
        match (call.parameter("cluster")?.as_deref(), call.parameter("member")?) {
            (None | Some("false"), Some(id)) if *id != *self.server_id() => Ok(Scope::Member(id.into_owned())),
            (None | Some("false"), _) => Ok(Scope::Local),
            (Some("true"), None) => Ok(Scope::Cluster),
            (Some("true"), Some(_)) => Err(ApiError::new(Code::BadRequest, "Give either `cluster` or `member`")),
            (Some(_), _) => Err(ApiError::new(Code::BadRequest, "`cluster` must be true or false")),
        }
    }
}
