//! DeleteGroups: deletes groups without members, with their offsets.

use queen_auth::Resource;
use queen_wire::kafka::{
    ErrorCode,
    delete_groups::{Request, Response, ResponseGroup},
};

use super::{CHANGES_MAX, Call, Host, for_each, remove_repeats};
use crate::kafka::groups::{GroupRequest, UNAVAILABLE, refusal_code};
use crate::kafka::storage::Storage;

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: Request<'a>) -> Response<'a> {
    remove_repeats(&mut request.groups_names, |name| *name).await;
    call.prepare(request.groups_names.iter().map(|name| Resource::Group(name))).await;
    let results = for_each(request.groups_names.into_iter().enumerate(), async |(place, name)| {
        let error_code = if place < CHANGES_MAX { delete(call, name).await } else { UNAVAILABLE };
        ResponseGroup { group_id: name.into(), error_code }
    });
    Response { throttle_time_ms: 0, results: results.await }
}

async fn delete(call: Call<'_, impl Host>, name: &str) -> ErrorCode {
    let code = delete_if_empty(call, name).await.err().unwrap_or_default();
    call.audit(name, code);
    code
}

async fn delete_if_empty(call: Call<'_, impl Host>, name: &str) -> Result<(), ErrorCode> {
    let stored = call.stored_group(name).await?;
    // The coordinators of a listener and of a facade do not know each other's members.
    let storage = call.storage_for(Resource::Group(name))?;
    if storage.has_live_members(&call.credential(), name, &stored).await.map_err(refusal_code)? {
        return Err(ErrorCode::NON_EMPTY_GROUP);
    }
    call.ask_group(name, GroupRequest::Delete).await.map(drop)
}
