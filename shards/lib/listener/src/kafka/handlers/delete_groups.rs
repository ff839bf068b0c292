//! DeleteGroups: deletes groups without members, with their offsets.

use queen_auth::Resource;
use queen_wire::kafka::{
    ErrorCode,
    delete_groups::{Request, Response, ResponseGroup},
};

use super::{CHANGES_MAX, Call, Host, for_each, remove_repeats};
use crate::kafka::groups::{GroupRequest, UNAVAILABLE};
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

async fn delete<H: Host>(call: Call<'_, H>, name: &str) -> ErrorCode {
    let code = match call.stored_group(name).await {
        // They may be at a facade. What a facade finds stored may be left from its predecessor.
        Ok(stored) if stored.members > 0 && H::Storage::KEEPS_MEMBERS => ErrorCode::NON_EMPTY_GROUP,
        Ok(_) => call.ask_group(name, GroupRequest::Delete).await.err().unwrap_or_default(),
        Err(code) => code,
    };
    call.audit(name, code);
    code
}
