//! The routes that manage a tenant's [`users`], [`rules`] and client [`quotas`].
//!
//! Bodies are parsed strictly: a misspelled member of a rule would grant something else than was meant. Lists are made on
//! the helper thread, since a tenant may have hundreds of thousands of rules.

mod quotas;
mod rules;
mod users;

use std::{rc::Rc, sync::Arc};

use queen_auth::{Edit, EditError, Edited, Operation, Principal, Resource, Table, TenantTable};
use queen_runtime as rt;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{
    http::{
        handler::{ApiError, Call, Code, Edge, HandlerOutcome, Reply},
        strict_body::parse,
    },
    shard::users::EditAsk,
};

/// The default and the largest size of a page.
const PAGE_ITEMS: usize = 1_000;
const PAGE_ITEMS_MAX: usize = 10_000;

/// The largest body: 10,000 rules with names of the usual length.
const BODY_BYTES_MAX: usize = 4 << 20;

impl Call<'_> {
    /// The caller, if it may do this with its tenant.
    fn administrator(&self, edge: &Edge, operation: Operation) -> Result<Principal, ApiError> {
        if edge.users.is_none() {
            return Err(ApiError::new(Code::UsersOff, "This broker has no users: start it with QUEEN_USERS=true"));
        }
        let needs_credential = || ApiError::new(Code::AuthRequired, "This needs a credential, despite JWT_SKIP_PATHS");
        let principal = self.guard.principal().ok_or_else(needs_credential)?;
        self.guard.check(operation, Resource::Cluster)?;
        Ok(principal.clone())
    }

    /// The body, which is parsed on the helper thread. An empty one is like `{}`.
    fn body<T: DeserializeOwned + Send + 'static>(&self) -> impl Future<Output = Result<T, ApiError>> + use<T> {
        self.with_body(Ok as fn(T) -> Result<T, ApiError>)
    }

    /// What `convert` makes of it there.
    fn with_body<T: DeserializeOwned + 'static, U: Send + 'static>(
        &self,
        convert: fn(T) -> Result<U, ApiError>,
    ) -> impl Future<Output = Result<U, ApiError>> + use<T, U> {
        let body = Some(self.request.body).filter(|body| body.len() <= BODY_BYTES_MAX).map(queen_coop::copy);
        rt::offload(move || {
            let too_large =
                || ApiError::new(Code::PayloadTooLarge, format!("The body may have {BODY_BYTES_MAX} bytes"));
            convert(parse(&body.ok_or_else(too_large)?)?)
        })
    }

    /// A parameter that counts something.
    fn count(&self, name: &'static str) -> Result<Option<usize>, ApiError> {
        let invalid = |_| ApiError::bad_request(format_args!("`{name}` must be a whole number"));
        self.parameter(name)?.map(|text| text.parse().map_err(invalid)).transpose()
    }

    fn page_items(&self) -> Result<usize, ApiError> {
        Ok(self.count("limit")?.unwrap_or(PAGE_ITEMS).clamp(1, PAGE_ITEMS_MAX))
    }

    /// Answers with what `show` makes of the tenant's table.
    fn show_table(
        &self,
        by: &Principal,
        show: impl FnOnce(&Table, &TenantTable) -> Result<Value, ApiError> + Send + 'static,
    ) -> HandlerOutcome {
        let (table, tenant): (Arc<Table>, _) = (by.users().table(), by.tenant());
        self.respond_with(rt::offload(move || {
            Ok(reply(200, &show(&table, table.tenant(tenant).unwrap_or(&TenantTable::default()))?))
        }))
    }
}

impl Edge {
    /// Makes all edits or none.
    async fn edit_all(self: Rc<Self>, by: &Principal, edits: Vec<Edit>) -> Result<Vec<Edited>, ApiError> {
        let ask = EditAsk { tenant: by.tenant(), by_operator: by.is_operator(), is_all_or_nothing: true, edits };
        let outcomes = self.shard().edit_users(ask).await?.into_iter();
        Ok(outcomes.filter(|outcome| *outcome != Err(EditError::NotAttempted)).collect::<Result<_, _>>()?)
    }
}

fn reply(status: u16, body: &Value) -> Reply {
    Reply::json(status, body.to_string().into_bytes())
}

impl From<EditError> for ApiError {
    fn from(error: EditError) -> Self {
        let code = match error {
            EditError::Invalid(_) | EditError::Unacceptable(_) | EditError::NotAttempted => Code::BadRequest,
            EditError::NotFound(_) => Code::UserNotFound,
            EditError::Exists(_) => Code::UserExists,
            EditError::Full(_) => Code::AccessLimit,
            EditError::NeedsOperator(_) => Code::Forbidden,
        };
        Self::new(code, format!("Nothing was changed: {error}"))
    }
}
