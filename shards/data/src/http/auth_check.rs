//! Tells a facade what its client may do.

use crate::{
    http::{
        Edge,
        dispatch::{Call, HandlerOutcome},
    },
    shard::error::{ApiError, Code},
};

impl Edge {
    /// Says what the caller may do with the resources in the body.
    pub(crate) fn auth_check(&self, _call: &Call<'_>) -> Result<HandlerOutcome, ApiError> {
        Err(ApiError::new(Code::NoSuchRoute, "Not served yet"))
    }
}
