//! Tokens, their claims and the issuer's keys. Whatever the input is, nothing panics, and no unsigned token is
//! accepted.

use std::sync::LazyLock;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use queen_auth::{KEYS_MAX, KeySet, LEEWAY_S, Refusal, Secret, Verifier, VerifierConfig};
use queen_testing::jwt::Key;
use serde_json::{Map, Value};

const SECRET: &str = "a secret that the seeds are signed with";
const NOW_S: u64 = 1_764_478_051;

/// Accepts tokens of all algorithms.
static VERIFIER: LazyLock<Verifier> = LazyLock::new(|| {
    let config = VerifierConfig {
        secret: Some(Secret::new(SECRET)),
        public_key_pem: Some(include_str!("../../shards/lib/auth/tests/keys/p256-public.pem").into()),
        has_jwks: true,
        tenant_claim: "tenant_id".into(),
        ..VerifierConfig::default()
    };
    Verifier::new(config).expect("the keys are valid")
});

/// Checks the bytes in three roles. As a token they are accepted only if they are signed.
/// As signed claims they are accepted only if they are a JSON object that is valid now. As an issuer's keys they are
/// accepted only up to the limit.
pub fn token(data: &[u8]) {
    let keys = KeySet::parse(data).ok();
    if let Some(keys) = &keys {
        assert!((1..=KEYS_MAX).contains(&keys.len()));
    }
    if VERIFIER.verify(data, keys.as_ref(), NOW_S).is_ok() {
        assert!(is_signed(data), "{:?}", String::from_utf8_lossy(data));
    }
    check_claims(data);
}

/// No private key exists here, so an accepted token must be what signing its parts with the secret gives.
fn is_signed(token: &[u8]) -> bool {
    let parts: Result<Vec<_>, _> = token.split(|&byte| byte == b'.').map(|part| URL_SAFE_NO_PAD.decode(part)).collect();
    let Ok([header, claims, _]) = parts.as_deref() else { return false };
    let is_hs256 = serde_json::from_slice::<Value>(header).is_ok_and(|header| header["alg"] == "HS256");
    is_hs256 && Key::secret(SECRET).sign("HS256", header, claims).as_bytes() == token
}

fn check_claims(data: &[u8]) {
    let token = Key::secret(SECRET).sign("HS256", br#"{"alg":"HS256"}"#, data);
    let outcome = VERIFIER.verify(token.as_bytes(), None, NOW_S);
    let read: Option<Map<String, Value>> = serde_json::from_slice(data).ok();
    match (outcome, read) {
        (Err(Refusal::TooLong), _) | (Err(Refusal::Claims), None) => {}
        (Err(Refusal::Claims), Some(claims)) => {
            assert!(["exp", "nbf", "iss", "sub", "aud"].iter().any(|name| claims.contains_key(*name)), "{claims:?}");
        }
        (Ok(verified), Some(claims)) => {
            assert_eq!(verified.identity.subject.as_deref(), claims.get("sub").and_then(Value::as_str));
            let number = |name| claims.get(name).and_then(Value::as_f64);
            assert!(number("exp").is_none_or(|time_s| time_s + LEEWAY_S as f64 >= NOW_S as f64), "{claims:?}");
            assert!(number("nbf").is_none_or(|time_s| time_s - LEEWAY_S as f64 <= NOW_S as f64), "{claims:?}");
        }
        (Err(Refusal::Expired), Some(claims)) => assert!(claims.contains_key("exp")),
        (Err(Refusal::NotYetValid), Some(claims)) => assert!(claims.contains_key("nbf")),
        (outcome, read) => panic!("{outcome:?}: {read:?}"),
    }
}
