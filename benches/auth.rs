//! What authentication costs per request: checking a token from the cache, and verifying a new one.
//!
//! `cargo bench --bench auth`. The target for a cached token is 3 µs. Each shard verifies a token once; only forged
//! tokens are verified every time.

use std::hint::black_box;
use std::sync::Arc;

use criterion::{Criterion, criterion_group, criterion_main};
use queen_auth::{Authenticator, Refusal, Secret, Verifier, VerifierConfig};
use queen_testing::jwt::Key;
use serde_json::json;

const RSA: &str = include_str!("../shards/lib/auth/tests/keys/rsa.pem");
const RSA_OTHER: &str = include_str!("../shards/lib/auth/tests/keys/rsa-other.pem");
const RSA_PUBLIC: &str = include_str!("../shards/lib/auth/tests/keys/rsa-public.pem");
const P256: &str = include_str!("../shards/lib/auth/tests/keys/p256.pem");
const P256_PUBLIC: &str = include_str!("../shards/lib/auth/tests/keys/p256-public.pem");
const SECRET: &str = "thirty-two bytes that sign tokens";
const NOW_S: u64 = 1_764_478_051;

/// A token with the usual claims, padded by a claim of `filler` letters.
fn token(key: &Key, filler: usize) -> String {
    let claims = json!({
        "sub": "ada", "role": "read-write", "iss": "https://issuer.example", "aud": "queen",
        "exp": NOW_S + 3600, "tenant_id": "6ba7b810-9dad-11d1-80b4-00c04fd430c8", "scope": "x".repeat(filler),
    });
    key.token(None, &claims)
}

fn hs256(filler: usize) -> String {
    token(&Key::secret(SECRET), filler)
}

fn rs256(pem: &str) -> String {
    token(&Key::from_pem(pem), 0)
}

fn es256() -> String {
    token(&Key::from_pem(P256), 0)
}

fn verifier(public_key: Option<&str>) -> Verifier {
    let config = VerifierConfig {
        secret: Some(Secret::new(SECRET)),
        public_key_pem: public_key.map(str::to_owned),
        issuer: Some("https://issuer.example".into()),
        audience: Some("queen".into()),
        tenant_claim: "tenant_id".into(),
        ..VerifierConfig::default()
    };
    Verifier::new(config).expect("the keys are valid")
}

fn cached_tokens(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("cached token");
    for filler in [0, 430] {
        let header = format!("Bearer {}", hs256(filler));
        group.bench_function(format!("{} bytes", header.len() - "Bearer ".len()), |bencher| {
            let mut authenticator = Authenticator::new(Arc::new(verifier(None)), None);
            authenticator.authenticate(Some(header.as_bytes()), NOW_S).expect("a valid token");
            bencher.iter(|| authenticator.authenticate(Some(black_box(header.as_bytes())), NOW_S));
        });
    }
    group.finish();
}

fn new_tokens(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("new token");
    let cases = [
        ("HS256", None, hs256(0), None),
        ("RS256", Some(RSA_PUBLIC), rs256(RSA), None),
        ("ES256", Some(P256_PUBLIC), es256(), None),
        ("forged RS256", Some(RSA_PUBLIC), rs256(RSA_OTHER), Some(Refusal::Signature)),
    ];
    for (name, public_key, token, refusal) in cases {
        let verifier = verifier(public_key);
        let outcome = verifier.verify(token.as_bytes(), None, NOW_S);
        assert_eq!(outcome.err(), refusal, "{name}");
        group.bench_function(name, |bencher| {
            bencher.iter(|| verifier.verify(black_box(token.as_bytes()), None, NOW_S));
        });
    }
    group.finish();
}

criterion_group!(benches, cached_tokens, new_tokens);
criterion_main!(benches);
