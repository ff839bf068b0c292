//! Keys and tokens for the tests. The keys under `keys/` were made with openssl for these tests, and protect nothing.
//!
//! Each test program uses a part of this.
#![allow(dead_code, reason = "every test program compiles this file for itself")]

use std::sync::Arc;

use queen_auth::{KeySet, Refusal, Secret, VerifiedToken, Verifier, VerifierConfig};
use queen_testing::jwt::Key;
use serde_json::{Value, json};

pub const RSA: &str = include_str!("../keys/rsa.pem");
pub const RSA_OTHER: &str = include_str!("../keys/rsa-other.pem");
pub const RSA_PUBLIC: &str = include_str!("../keys/rsa-public.pem");
pub const P256: &str = include_str!("../keys/p256.pem");
pub const P256_PUBLIC: &str = include_str!("../keys/p256-public.pem");

pub const SECRET: &str = "a secret that only the tests know";
pub const NOW_S: u64 = 1_764_478_051;

/// Claims that are valid for five minutes.
pub fn claims() -> Value {
    json!({"sub": "ada", "role": "read-write", "exp": NOW_S + 300})
}

pub fn hs256(claims: &Value) -> String {
    Key::secret(SECRET).token(None, claims)
}

pub fn rs256(pem: &str, id: Option<&str>, claims: &Value) -> String {
    Key::from_pem(pem).token(id, claims)
}

pub fn es256(id: Option<&str>, claims: &Value) -> String {
    Key::from_pem(P256).token(id, claims)
}

/// The public half of an RSA key as a JSON Web Key, without an `alg`.
pub fn rsa_jwk(pem: &str, id: Option<&str>) -> Value {
    Key::from_pem(pem).jwk(id)
}

/// The public half of the P-256 key as a JSON Web Key, without an `alg`.
pub fn p256_jwk(id: Option<&str>) -> Value {
    Key::from_pem(P256).jwk(id)
}

/// A key with additional or replaced members.
pub fn with(mut jwk: Value, members: &Value) -> Value {
    let members = members.as_object().expect("an object").clone();
    jwk.as_object_mut().expect("an object").extend(members);
    jwk
}

pub fn key_set(keys: &[Value]) -> KeySet {
    KeySet::parse(json!({ "keys": keys }).to_string().as_bytes()).expect("usable keys")
}

/// The configuration that tests of secrets start from.
pub fn with_secret() -> VerifierConfig {
    VerifierConfig { secret: Some(Secret::new(SECRET)), tenant_claim: "tenant_id".into(), ..VerifierConfig::default() }
}

/// The configuration that tests of a configured public key start from.
pub fn with_public_key(pem: &str) -> VerifierConfig {
    VerifierConfig { public_key_pem: Some(pem.to_owned()), ..VerifierConfig::default() }
}

/// The configuration that tests of fetched keys start from.
pub fn with_jwks() -> VerifierConfig {
    VerifierConfig { has_jwks: true, ..VerifierConfig::default() }
}

pub fn verifier(config: VerifierConfig) -> Arc<Verifier> {
    Arc::new(Verifier::new(config).expect("a configuration that is right"))
}

/// Verifies a token at `NOW_S`.
pub fn verify(config: VerifierConfig, token: &str, keys: Option<&KeySet>) -> Result<VerifiedToken, Refusal> {
    verifier(config).verify(token.as_bytes(), keys, NOW_S)
}
