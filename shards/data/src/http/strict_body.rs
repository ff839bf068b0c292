//! The bodies about users and their rights, which serde parses. Both the handlers and the audit log read that of a user.

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error},
};
use serde_json::{Value, json};

use crate::shard::error::ApiError;

/// The longest password, and the largest body that the audit log looks into.
const PASSWORD_BYTES_MAX: usize = 1024;
const AUDITED_BYTES_MAX: usize = 32 * 1024;

/// Parses a body. The error may quote some of it.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body).trim_ascii();
    let parsed = serde_json::from_slice(if body.is_empty() { b"{}" } else { body });
    parsed.map_err(|error| ApiError::bad_request(format_args!("The body is not valid: {:.400}", error.to_string())))
}

/// The body that adds or changes a user.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct UserBody {
    pub(super) name: Option<String>,
    pub(super) roles: Option<Vec<String>>,
    /// `Some(None)` removes it.
    #[serde(default, deserialize_with = "password")]
    pub(super) password: Option<Option<String>>,
    pub(super) subjects: Option<Vec<String>>,
    pub(super) api_key: Option<bool>,
    pub(super) ttl_seconds: Option<u64>,
}

/// Serde's own error would quote a password that is a number.
fn password<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<String>>, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::Null => Ok(Some(None)),
        Value::String(text) if (1..=PASSWORD_BYTES_MAX).contains(&text.len()) => Ok(Some(Some(text))),
        _ => Err(D::Error::custom(format_args!(
            "`password` must be null, or a string of 1 to {PASSWORD_BYTES_MAX} bytes"
        ))),
    }
}

/// What the audit log shows of a body that may have a password. Of one that is not valid, it shows nothing.
pub(super) fn without_password(body: &[u8]) -> String {
    let Some(Ok(user)) = (body.len() <= AUDITED_BYTES_MAX).then(|| parse::<UserBody>(body)) else {
        return String::new();
    };
    let password = user.password.map(|password| if password.is_some() { "(set)" } else { "(removed)" });
    let UserBody { name, roles, subjects, api_key, ttl_seconds, .. } = user;
    let mut shown = json!({
        "name": name, "roles": roles, "password": password, "subjects": subjects, "apiKey": api_key, "ttlSeconds": ttl_seconds,
    });
    shown.as_object_mut().into_iter().for_each(|members| members.retain(|_, value| !value.is_null()));
    shown.to_string()
}
