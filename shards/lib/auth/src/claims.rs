//! The claims of a token whose signature is valid. Reading them checks their types.

use queen_ids::TenantId;
use serde_json::{Map, Value};

use crate::{Refusal, Roles, TenantClaim, without_byte_order_mark};

/// The claims of a token.
pub(crate) struct Claims(Map<String, Value>);

impl Claims {
    /// Reads a JSON object.
    pub(crate) fn parse(json: &[u8]) -> Result<Self, Refusal> {
        serde_json::from_slice(without_byte_order_mark(json)).map(Self).map_err(|_| Refusal::Claims)
    }

    /// When the token expires, in whole seconds since 1970, rounded down.
    pub(crate) fn expires_s(&self) -> Result<Option<u64>, Refusal> {
        self.seconds("exp", f64::floor)
    }

    /// When the token becomes valid, in whole seconds since 1970, rounded up.
    pub(crate) fn not_before_s(&self) -> Result<Option<u64>, Refusal> {
        self.seconds("nbf", f64::ceil)
    }

    /// Who issued it.
    pub(crate) fn issuer(&self) -> Result<Option<&str>, Refusal> {
        self.text("iss")
    }

    /// Whom it is about.
    pub(crate) fn subject(&self) -> Result<Option<&str>, Refusal> {
        self.text("sub")
    }

    /// Whom it is for. There may be any number of audiences.
    pub(crate) fn audience(&self) -> Result<Vec<&str>, Refusal> {
        match self.0.get("aud") {
            None => Ok(Vec::new()),
            Some(Value::String(one)) => Ok(vec![one]),
            Some(Value::Array(several)) => several.iter().map(|one| one.as_str().ok_or(Refusal::Claims)).collect(),
            Some(_) => Err(Refusal::Claims),
        }
    }

    /// The roles in the claim with this name, or else in `role` and `roles` together. Each may be a string or an array of
    /// strings.
    pub(crate) fn roles(&self, name: Option<&str>) -> Roles {
        let names = name.as_ref().map_or(&["role", "roles"][..], std::slice::from_ref);
        let claims = names.iter().filter_map(|name| find(&self.0, name));
        let values = claims.flat_map(|claim| claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice));
        Roles::from_names(values.filter_map(Value::as_str))
    }

    /// The tenant in the claim with this name.
    pub(crate) fn tenant(&self, name: &str) -> TenantClaim {
        let Some(claim) = find(&self.0, name) else { return TenantClaim::Absent };
        let tenant = claim.as_str().and_then(|text| TenantId::parse(text.as_bytes()));
        tenant.map_or(TenantClaim::Malformed, TenantClaim::Is)
    }

    fn text(&self, name: &str) -> Result<Option<&str>, Refusal> {
        self.0.get(name).map(|value| value.as_str().ok_or(Refusal::Claims)).transpose()
    }

    /// A time, which may have a fraction. A value out of range becomes the nearest one that is in it.
    fn seconds(&self, name: &str, round: fn(f64) -> f64) -> Result<Option<u64>, Refusal> {
        let Some(value) = self.0.get(name) else { return Ok(None) };
        let whole = value.as_u64();
        let seconds = whole.or_else(|| value.as_f64().map(|seconds| round(seconds) as u64));
        seconds.map(Some).ok_or(Refusal::Claims)
    }
}

/// The claim with this name, or else the one at this path of names with dots between them. Names may have dots of their
/// own, as URLs and the ids of clients do.
fn find<'c>(claims: &'c Map<String, Value>, path: &str) -> Option<&'c Value> {
    let nested = |(at, _)| find(claims.get(&path[..at])?.as_object()?, &path[at + 1..]);
    claims.get(path).or_else(|| path.match_indices('.').find_map(nested))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claims(json: &str) -> Claims {
        Claims::parse(json.as_bytes()).expect("an object")
    }

    #[test]
    fn a_fraction_of_a_second_is_rounded_against_the_bearer() {
        let read = claims(r#"{"exp":1000.9,"nbf":1000.1}"#);
        assert_eq!((read.expires_s(), read.not_before_s()), (Ok(Some(1000)), Ok(Some(1001))));
    }

    #[test]
    fn a_time_out_of_range_becomes_the_nearest_valid_one() {
        assert_eq!(claims(r#"{"exp":-5}"#).expires_s(), Ok(Some(0)));
        assert_eq!(claims(r#"{"exp":1e300}"#).expires_s(), Ok(Some(u64::MAX)));
    }

    #[test]
    fn standard_claims_of_the_wrong_type_are_refused() {
        for json in [r#"{"exp":"1000"}"#, r#"{"exp":null}"#, r#"{"exp":[]}"#] {
            assert_eq!(claims(json).expires_s(), Err(Refusal::Claims), "{json}");
        }
        assert_eq!(claims(r#"{"nbf":true}"#).not_before_s(), Err(Refusal::Claims));
        assert_eq!(claims(r#"{"iss":["a"]}"#).issuer(), Err(Refusal::Claims));
        assert_eq!(claims(r#"{"sub":7}"#).subject(), Err(Refusal::Claims));
        assert_eq!(claims(r#"{"aud":["a",1]}"#).audience(), Err(Refusal::Claims));
        assert_eq!(claims(r#"{"aud":{}}"#).audience(), Err(Refusal::Claims));
    }

    #[test]
    fn roles_come_from_both_claims_as_strings_and_arrays() {
        let roles = |json| claims(json).roles(None);
        let both = Roles::from_names(["read-only", "write-only"]);
        assert_eq!(roles(r#"{"role":"read-only","roles":["write-only"]}"#), both);
        assert_eq!(roles(r#"{"roles":["read-only","write-only"]}"#), both);
        assert_eq!(roles(r#"{"role":["read-only"],"roles":"write-only"}"#), both);
        assert_eq!(roles(r#"{"role":7,"roles":[null,{"admin":true},["admin"]]}"#), Roles::NONE);
        assert_eq!(roles("{}"), Roles::NONE);
    }

    #[test]
    fn a_tenant_is_a_uuid_or_malformed_and_never_absent_when_it_is_there() {
        let tenant = |json| claims(json).tenant("tenant_id");
        let bytes = *b"\x6b\xa7\xb8\x10\x9d\xad\x11\xd1\x80\xb4\x00\xc0\x4f\xd4\x30\xc8";
        let is = TenantClaim::Is(TenantId(bytes));
        assert_eq!(tenant(r#"{"tenant_id":"6ba7b810-9dad-11d1-80b4-00c04fd430c8"}"#), is);
        assert_eq!(tenant(r#"{"tenant_id":" 6BA7B810-9DAD-11D1-80B4-00C04FD430C8 "}"#), is);
        assert_eq!(tenant(r#"{"tenant":"6ba7b810-9dad-11d1-80b4-00c04fd430c8"}"#), TenantClaim::Absent);
        for json in [r#"{"tenant_id":""}"#, r#"{"tenant_id":null}"#, r#"{"tenant_id":["6ba7b810"]}"#] {
            assert_eq!(tenant(json), TenantClaim::Malformed, "{json}");
        }
    }
}
