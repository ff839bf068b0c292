//! The handlers for users and their credentials.

use std::{
    rc::Rc,
    time::{SystemTime, UNIX_EPOCH},
};

use queen_auth::{
    ApiKey, Edit, EditError, KeyId, Operation, Principal, Roles, RuleFilter, ScramCredential, ScramMechanism, User,
};
use queen_runtime as rt;
use queen_wire::{target::decode_segment, time};
use serde::Deserialize;
use serde_json::{Value, json};

use super::reply;
use crate::http::{
    handler::{ApiError, Call, Code, Edge, HandlerResult, Reply, Route},
    strict_body::UserBody,
};

/// The longest life of an API key that expires: a hundred years.
const TTL_S_MAX: u64 = 100 * 365 * 86_400;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct KeyBody {
    ttl_seconds: Option<u64>,
}

impl Call<'_> {
    /// The variable segment with this index, decoded. Empty if the path has none.
    fn name_in_path(&self, index: usize) -> Result<String, ApiError> {
        Ok(decode_segment(self.segments[index].unwrap_or_default()).map_err(ApiError::bad_request)?.into_owned())
    }
}

impl Edge {
    /// Lists the users, or shows the one in the path.
    pub(crate) fn list_users(&self, call: &Call<'_>) -> HandlerResult {
        let by = call.administrator(self, Operation::Describe)?;
        if call.frame.route == Route::User {
            let (name, tenant) = (call.name_in_path(0)?, call.tenant);
            let missing = ApiError::new(Code::UserNotFound, format!("There is no user {name:?}"));
            return Ok(call.show_table(&by, move |table, _| table.user(tenant, &name).map(user_json).ok_or(missing)));
        }
        let (after, limit) = (call.parameter("after")?.unwrap_or_default().into_owned(), call.page_items()?);
        Ok(call.show_table(&by, move |_, table| {
            let mut users: Vec<_> = table.users().filter(|user| user.name > after).collect();
            users.sort_unstable_by_key(|user| &user.name);
            let next = (users.len() > limit).then(|| &users[limit - 1].name);
            Ok(json!({ "users": Value::from_iter(users.iter().take(limit).map(|user| user_json(user))), "next": next }))
        }))
    }

    /// Adds, changes or removes a user.
    pub(crate) fn change_user(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (edge, by, name) = (Rc::clone(self), call.administrator(self, Operation::Alter)?, call.name_in_path(0)?);
        let body = call.body::<UserBody>();
        Ok(match call.frame.route {
            Route::AddUser => call.respond_with(async move { edge.add_user(by, body.await?).await }),
            Route::ChangeUser => call.respond_with(async move { edge.update_user(by, name, body.await?).await }),
            _ => call.respond_with(async move {
                edge.edit_all(&by, vec![Edit::RemoveUser(name.clone())]).await?;
                let filter = RuleFilter { principal: Some(format!("User:{name}")), ..RuleFilter::default() };
                let (table, tenant) = (by.users().table(), by.tenant());
                let rules = rt::offload(move || table.tenant(tenant).map_or(0, |it| it.rules(&filter).count())).await;
                Ok(reply(200, &json!({ "name": name, "deleted": true, "rules": rules })))
            }),
        })
    }

    async fn add_user(self: Rc<Self>, by: Principal, mut body: UserBody) -> Result<Reply, ApiError> {
        let name = body.name.take().ok_or_else(|| ApiError::bad_request("`name` is missing"))?;
        let has_other_credential = matches!(body.password, Some(Some(_))) || body.subjects.iter().flatten().count() > 0;
        let key = match (body.api_key.unwrap_or(!has_other_credential), body.ttl_seconds) {
            (true, ttl_s) => Some(new_key(&by, ttl_s)?),
            (false, Some(_)) => return Err(ApiError::bad_request("`ttlSeconds` is for an API key: set `apiKey` too")),
            (false, None) => None,
        };
        let (key, text) = key.unzip();
        let mut edits = vec![Edit::AddUser(name.clone())];
        edits.extend(edits_of(&name, body, None).await?);
        edits.extend(key.map(|key| Edit::AddKey(name.clone(), key)));
        self.edit_all(&by, edits).await?;
        let mut user = present_user(&by, &name)?;
        user["apiKey"] = text.into();
        Ok(reply(201, &user))
    }

    async fn update_user(self: Rc<Self>, by: Principal, name: String, body: UserBody) -> Result<Reply, ApiError> {
        if body.name.is_some() || body.api_key.is_some() || body.ttl_seconds.is_some() {
            return Err(ApiError::bad_request("Only `roles`, `password` and `subjects` can be changed"));
        }
        let before = by.users().table().user(by.tenant(), &name).cloned();
        let before = before.ok_or_else(|| EditError::NotFound(format!("there is no user {name:?}")))?;
        self.edit_all(&by, edits_of(&name, body, Some(before)).await?).await?;
        Ok(reply(200, &present_user(&by, &name)?))
    }

    /// Adds or removes an API key.
    pub(crate) fn change_api_keys(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (edge, by, name) = (Rc::clone(self), call.administrator(self, Operation::Alter)?, call.name_in_path(0)?);
        if call.frame.route == Route::DeleteApiKey {
            let id = KeyId::parse(&call.name_in_path(1)?);
            let id = id.ok_or_else(|| ApiError::bad_request("The id of an API key is the 16 digits after `queen_`"))?;
            return Ok(call.respond_with(async move {
                edge.edit_all(&by, vec![Edit::RemoveKey(name, id)]).await?;
                Ok(reply(200, &json!({ "id": id.to_string(), "deleted": true })))
            }));
        }
        let body = call.body::<KeyBody>();
        Ok(call.respond_with(async move {
            let (key, text) = new_key(&by, body.await?.ttl_seconds)?;
            let mut shown = key_json(&key);
            edge.edit_all(&by, vec![Edit::AddKey(name, key)]).await?;
            shown["apiKey"] = text.into();
            Ok(reply(201, &shown))
        }))
    }
}

/// The edits that give a user the roles, password and subjects in a body.
async fn edits_of(name: &str, body: UserBody, before: Option<User>) -> Result<Vec<Edit>, ApiError> {
    let mut edits = Vec::new();
    if let Some(names) = body.roles {
        if let Some(unknown) = names.iter().find(|name| Roles::of_name(name).is_none()) {
            let message = format!("`roles` has {unknown:?}: the roles are read-only, write-only, read-write and admin");
            return Err(ApiError::bad_request(message));
        }
        edits.push(Edit::SetRoles(name.to_owned(), Roles::from_names(names.iter().map(String::as_str))));
    }
    edits.extend(body.subjects.map(|subjects| Edit::SetSubjects(name.to_owned(), subjects)));
    match body.password {
        Some(Some(password)) => {
            let hash = move |mechanism| ScramCredential::of_password(mechanism, &rt::random::bytes::<24>(), &password);
            let credentials = rt::offload(move || ScramMechanism::ALL.map(hash)).await;
            edits.extend(credentials.map(|credential| Edit::SetScram(name.to_owned(), credential)));
        }
        Some(None) => {
            let held = before.into_iter().flat_map(|user| user.scram);
            edits.extend(held.map(|credential| Edit::RemoveScram(name.to_owned(), credential.mechanism)));
        }
        None => {}
    }
    Ok(edits)
}

fn new_key(by: &Principal, ttl_s: Option<u64>) -> Result<(ApiKey, String), ApiError> {
    if ttl_s.is_some_and(|ttl_s| !(1..=TTL_S_MAX).contains(&ttl_s)) {
        return Err(ApiError::bad_request(format_args!("`ttlSeconds` must be from 1 to {TTL_S_MAX}")));
    }
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    Ok(ApiKey::new(by.tenant(), rt::random::bytes(), now_s, ttl_s.map(|ttl_s| now_s + ttl_s)))
}

/// A user that was just edited.
fn present_user(by: &Principal, name: &str) -> Result<Value, ApiError> {
    let gone = || ApiError::new(Code::UserNotFound, format!("The user {name:?} was removed at the same time"));
    by.users().table().user(by.tenant(), name).map(user_json).ok_or_else(gone)
}

fn user_json(user: &User) -> Value {
    queen_coop::spend(1);
    let scram = user.scram.iter().map(|it| json!({ "mechanism": it.mechanism, "iterations": it.iterations }));
    json!({
        "name": user.name,
        "roles": user.roles,
        "keys": Value::from_iter(user.keys.iter().map(key_json)),
        "scram": Value::from_iter(scram),
        "subjects": user.subjects,
    })
}

fn key_json(key: &ApiKey) -> Value {
    let time = |time_s: u64| {
        let mut text = Vec::new();
        time::append_ms(&mut text, time_s.cast_signed() * 1_000_000);
        String::from_utf8_lossy(&text).into_owned()
    };
    json!({ "id": key.id.to_string(), "createdAt": time(key.created_s), "expiresAt": key.expires_s.map(time) })
}
