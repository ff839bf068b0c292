//! Which tokens are valid, and why others are refused.

mod common;

use common::{
    NOW_S, P256_PUBLIC, RSA, RSA_OTHER, RSA_PUBLIC, SECRET, claims, es256, hs256, key_set, p256_jwk, rs256, rsa_jwk,
    verifier, verify, with_jwks, with_public_key, with_secret,
};
use queen_auth::{
    Access, LEEWAY_S, Refusal, Secret, TOKEN_BYTES_MAX, TenantClaim, Verifier, VerifierConfig, VerifierError,
};
use queen_testing::jwt::Key;
use serde_json::{Value, json};

/// The result of verifying an HS256 token with these claims.
fn outcome(claims: &Value) -> Result<(), Refusal> {
    verify(with_secret(), &hs256(claims), None).map(drop)
}

/// A token with exactly these parts, signed with the secret.
fn token_of(header: &str, body: &[u8]) -> String {
    Key::secret(SECRET).sign("HS256", header.as_bytes(), body)
}

#[test]
fn a_valid_token_of_each_algorithm_identifies_its_bearer() {
    let tokens = [
        (with_secret(), hs256(&claims())),
        (with_public_key(RSA_PUBLIC), rs256(RSA, None, &claims())),
        (with_public_key(P256_PUBLIC), es256(None, &claims())),
    ];
    for (config, token) in tokens {
        let verified = verify(config, &token, None).expect("a good token");
        assert_eq!(verified.identity.subject.as_deref(), Some("ada"));
        assert_eq!(verified.identity.role(), "read-write");
        assert_eq!(verified.identity.tenant, TenantClaim::Absent);
        assert!(verified.identity.roles.allow(Access::ReadWrite) && !verified.identity.roles.allow(Access::Admin));
        assert_eq!(verified.expires_s, Some(NOW_S + 300 + LEEWAY_S));
    }
}

#[test]
fn an_expired_token_is_refused_once_the_leeway_is_over() {
    assert_eq!(outcome(&json!({"exp": NOW_S - LEEWAY_S + 1})), Ok(()));
    assert_eq!(outcome(&json!({"exp": NOW_S - LEEWAY_S})), Err(Refusal::Expired));
    assert_eq!(outcome(&json!({"exp": 0})), Err(Refusal::Expired));
    assert_eq!(outcome(&json!({"exp": -1.5})), Err(Refusal::Expired));
}

#[test]
fn a_token_without_an_end_never_expires() {
    assert_eq!(verify(with_secret(), &hs256(&json!({})), None).expect("it is good").expires_s, None);
}

#[test]
fn a_token_that_is_not_valid_yet_is_refused_until_the_leeway_reaches_it() {
    assert_eq!(outcome(&json!({"nbf": NOW_S + LEEWAY_S})), Ok(()));
    assert_eq!(outcome(&json!({"nbf": NOW_S + LEEWAY_S + 1})), Err(Refusal::NotYetValid));
    assert_eq!(outcome(&json!({"nbf": (NOW_S + LEEWAY_S) as f64 + 0.5})), Err(Refusal::NotYetValid));
}

/// Their signatures are from `openssl dgst -sha256`, whose cryptography is not the broker's.
#[test]
fn tokens_that_openssl_has_signed_are_valid() {
    let tokens: Vec<_> = include_str!("keys/tokens.txt").lines().collect();
    let configs = [with_secret(), with_public_key(RSA_PUBLIC), with_public_key(P256_PUBLIC)];
    assert_eq!(tokens.len(), configs.len());
    for (token, config) in tokens.into_iter().zip(configs) {
        assert_eq!(verify(config, token, None).expect(token).identity.subject.as_deref(), Some("ada"));
    }
}

#[test]
fn a_token_signed_with_another_key_is_refused() {
    let token = Key::secret("guessed").token(None, &claims());
    assert_eq!(verify(with_secret(), &token, None), Err(Refusal::Signature));
    let token = rs256(RSA_OTHER, None, &claims());
    assert_eq!(verify(with_public_key(RSA_PUBLIC), &token, None), Err(Refusal::Signature));
    let keys = key_set(&[rsa_jwk(RSA, Some("a"))]);
    assert_eq!(verify(with_jwks(), &rs256(RSA_OTHER, Some("a"), &claims()), Some(&keys)), Err(Refusal::Signature));
}

#[test]
fn a_token_whose_claims_were_changed_is_refused() {
    let (good, forged) = (hs256(&claims()), hs256(&json!({"role": "admin"})));
    let body = |token: &str| token.split('.').nth(1).expect("three parts").to_owned();
    let token = good.replace(&body(&good), &body(&forged));
    assert_ne!(token, good);
    assert_eq!(verify(with_secret(), &token, None), Err(Refusal::Signature));
}

#[test]
fn an_unsigned_token_is_refused_in_every_spelling_of_none() {
    for word in ["none", "None", "NONE", "nOnE", ""] {
        let header = json!({"alg": word, "typ": "JWT"}).to_string();
        let signed = token_of(&header, claims().to_string().as_bytes());
        let unsigned = signed.rsplit_once('.').expect("three parts").0.to_owned() + ".";
        for token in [&signed, &unsigned] {
            for config in [with_secret(), with_public_key(RSA_PUBLIC), with_jwks()] {
                assert_eq!(verify(config, token, None), Err(Refusal::Algorithm), "{word}");
            }
        }
    }
}

#[test]
fn a_token_without_a_signature_is_refused_whatever_its_algorithm() {
    for (config, token) in
        [(with_secret(), hs256(&claims())), (with_public_key(RSA_PUBLIC), rs256(RSA, None, &claims()))]
    {
        let unsigned = token.rsplit_once('.').expect("three parts").0.to_owned() + ".";
        assert_eq!(verify(config, &unsigned, None), Err(Refusal::Signature));
    }
}

#[test]
fn the_text_of_a_public_key_does_not_work_as_a_secret() {
    let keys = key_set(&[rsa_jwk(RSA, Some("a"))]);
    let modulus = rsa_jwk(RSA, None)["n"].as_str().expect("a modulus").to_owned();
    for text in [RSA_PUBLIC, RSA_PUBLIC.trim_end(), &modulus] {
        let token = Key::secret(text).token(Some("a"), &claims());
        assert_eq!(verify(with_public_key(RSA_PUBLIC), &token, None), Err(Refusal::Algorithm));
        assert_eq!(verify(with_jwks(), &token, Some(&keys)), Err(Refusal::Algorithm));
        let both = VerifierConfig { public_key_pem: Some(RSA_PUBLIC.into()), ..with_secret() };
        assert_eq!(verify(both, &token, Some(&keys)), Err(Refusal::Signature));
    }
}

#[test]
fn a_key_verifies_only_its_own_algorithm() {
    for algorithm in ["RS384", "RS512", "PS256"] {
        let token = Key::from_pem(RSA).token_with(&json!({ "alg": algorithm }), &claims());
        assert_eq!(verify(with_public_key(RSA_PUBLIC), &token, None), Err(Refusal::Algorithm), "{algorithm}");
    }
    for algorithm in ["HS384", "HS512"] {
        let token = Key::secret(SECRET).token_with(&json!({ "alg": algorithm }), &claims());
        assert_eq!(verify(with_secret(), &token, None), Err(Refusal::Algorithm), "{algorithm}");
    }
    assert_eq!(verify(with_public_key(RSA_PUBLIC), &es256(None, &claims()), None), Err(Refusal::Algorithm));
    assert_eq!(verify(with_public_key(P256_PUBLIC), &rs256(RSA, None, &claims()), None), Err(Refusal::Algorithm));
    assert_eq!(verify(with_secret(), &rs256(RSA, None, &claims()), None), Err(Refusal::Algorithm));
}

#[test]
fn a_key_in_the_token_itself_is_ignored() {
    let header = json!({ "alg": "RS256", "jwk": rsa_jwk(RSA_OTHER, None), "jku": "http://127.0.0.1/keys" });
    let token = Key::from_pem(RSA_OTHER).token_with(&header, &claims());
    assert_eq!(verify(with_public_key(RSA_PUBLIC), &token, None), Err(Refusal::Signature));
}

#[test]
fn a_header_with_critical_extensions_is_refused() {
    for header in [r#"{"alg":"HS256","crit":["b64"],"b64":false}"#, r#"{"alg":"HS256","crit":[]}"#] {
        let token = token_of(header, claims().to_string().as_bytes());
        assert_eq!(verify(with_secret(), &token, None), Err(Refusal::Malformed), "{header}");
    }
    let harmless = token_of(r#"{"alg":"HS256","typ":"at+jwt","x":1}"#, claims().to_string().as_bytes());
    assert!(verify(with_secret(), &harmless, None).is_ok());
}

#[test]
fn garbage_of_many_kinds_is_malformed() {
    let good = hs256(&claims());
    let garbage = [
        "x",
        "..",
        ".....",
        "a.b",
        "a.b.c.d",
        "{}.{}.{}",
        "e30.e30.e30",
        "Ym9vbQ.e30.e30",
        "\u{e9}.\u{e9}.\u{e9}",
        "%00.%00.%00",
        &good[1..],
        &format!("{good}.{good}"),
        &good.replace('.', " "),
        &good.replacen('.', "=.", 1),
    ];
    for token in garbage {
        let refused = verify(with_secret(), token, None);
        assert_eq!(refused, Err(Refusal::Malformed), "{token}");
    }
    let bytes: Vec<u8> = (0..=255).collect();
    assert_eq!(verifier(with_secret()).verify(&bytes, None, NOW_S), Err(Refusal::Malformed));
}

#[test]
fn claims_that_are_not_an_object_are_refused_even_if_signed() {
    let nested = format!("{{\"a\":{}{}}}", "[".repeat(1000), "]".repeat(1000));
    for body in ["", "null", "[]", "7", "\"text\"", "{", "{}{}", "{\"exp\":1e999}", nested.as_str()] {
        let token = token_of(r#"{"alg":"HS256"}"#, body.as_bytes());
        assert_eq!(verify(with_secret(), &token, None), Err(Refusal::Claims), "{body}");
    }
    let token = token_of(r#"{"alg":"HS256"}"#, b"{\"sub\":\"\xff\"}");
    assert_eq!(verify(with_secret(), &token, None), Err(Refusal::Claims));
    assert_eq!(outcome(&json!({"sub": ["ada"]})), Err(Refusal::Claims));
}

#[test]
fn a_huge_token_is_refused_before_it_is_parsed() {
    let claims = json!({"filler": "x".repeat(TOKEN_BYTES_MAX)});
    assert_eq!(outcome(&claims), Err(Refusal::TooLong));
    assert_eq!(verifier(with_secret()).verify(&vec![b'.'; 100 << 20], None, NOW_S), Err(Refusal::TooLong));
    assert_eq!(verify(with_secret(), &"x".repeat(TOKEN_BYTES_MAX), None), Err(Refusal::Malformed));
}

#[test]
fn a_token_of_another_issuer_or_of_none_is_refused_where_one_is_configured() {
    let config = || VerifierConfig { issuer: Some("https://issuer".into()), ..with_secret() };
    let outcome = |claims| verify(config(), &hs256(&claims), None).map(drop);
    assert_eq!(outcome(json!({"iss": "https://issuer"})), Ok(()));
    assert_eq!(outcome(json!({"iss": "https://issuer/"})), Err(Refusal::Issuer));
    assert_eq!(outcome(json!({})), Err(Refusal::Issuer));
    assert_eq!(outcome(json!({"iss": ["https://issuer"]})), Err(Refusal::Claims));
}

#[test]
fn a_token_for_another_audience_or_for_none_is_refused_where_one_is_configured() {
    let config = || VerifierConfig { audience: Some("queen".into()), ..with_secret() };
    let outcome = |claims| verify(config(), &hs256(&claims), None).map(drop);
    assert_eq!(outcome(json!({"aud": "queen"})), Ok(()));
    assert_eq!(outcome(json!({"aud": ["bees", "queen"]})), Ok(()));
    assert_eq!(outcome(json!({"aud": ["bees"]})), Err(Refusal::Audience));
    assert_eq!(outcome(json!({"aud": []})), Err(Refusal::Audience));
    assert_eq!(outcome(json!({})), Err(Refusal::Audience));
}

#[test]
fn any_audience_is_accepted_where_none_is_configured() {
    assert_eq!(outcome(&json!({"aud": "bees", "iss": "anybody"})), Ok(()));
}

#[test]
fn the_tenant_is_in_the_claim_that_the_configuration_names() {
    let config = VerifierConfig { tenant_claim: "https://queen/tenant".into(), ..with_secret() };
    let id = "00000000-0000-0000-0000-0000000000aB";
    let token = hs256(&json!({"https://queen/tenant": id, "tenant_id": "other"}));
    let verified = verify(config, &token, None).expect("a good token");
    assert!(matches!(verified.identity.tenant, TenantClaim::Is(tenant) if tenant.0[15] == 0xab));
    let verified = verify(with_secret(), &token, None).expect("a good token");
    assert_eq!(verified.identity.tenant, TenantClaim::Malformed);
}

#[test]
fn a_configuration_without_a_key_or_with_an_empty_secret_is_refused() {
    let refused = |config| Verifier::new(config).map(drop).expect_err("it must not verify anything");
    assert_eq!(refused(VerifierConfig::default()), VerifierError::NoKey);
    let empty = VerifierConfig { secret: Some(Secret::new("")), ..VerifierConfig::default() };
    assert_eq!(refused(empty), VerifierError::EmptySecret);
}

/// An issuer switches to a new secret at once. Tokens that were signed before stay valid until they expire.
#[test]
fn tokens_signed_with_the_current_or_the_previous_secret_are_valid() {
    let config = || VerifierConfig { previous_secret: Some(Secret::new("the one before")), ..with_secret() };
    let signed_with = |secret: &str| Key::secret(secret).token(None, &claims());
    for (secret, by_previous_secret) in [(SECRET, false), ("the one before", true)] {
        let verified = verify(config(), &signed_with(secret), None).expect("a good token");
        assert_eq!(verified.by_previous_secret, by_previous_secret, "{secret}");
    }
    assert_eq!(verify(config(), &signed_with("neither"), None), Err(Refusal::Signature));
    assert_eq!(verify(with_secret(), &signed_with("the one before"), None), Err(Refusal::Signature));
    let empty = VerifierConfig { previous_secret: Some(Secret::new("")), ..with_secret() };
    assert_eq!(Verifier::new(empty).map(drop), Err(VerifierError::EmptySecret));
}

#[test]
fn a_configured_key_works_beside_fetched_ones() {
    let config = || VerifierConfig { public_key_pem: Some(RSA_PUBLIC.into()), ..with_jwks() };
    let keys = key_set(&[p256_jwk(Some("e"))]);
    assert!(verify(config(), &rs256(RSA, None, &claims()), Some(&keys)).is_ok());
    assert!(verify(config(), &rs256(RSA, Some("unheard of"), &claims()), None).is_ok());
    assert!(verify(config(), &es256(Some("e"), &claims()), Some(&keys)).is_ok());
    let unknown = verify(config(), &rs256(RSA_OTHER, Some("new"), &claims()), Some(&keys));
    assert_eq!(unknown, Err(Refusal::UnknownKey), "it may be among the keys that are fetched next");
}

#[test]
fn debug_output_and_errors_contain_no_secret_and_no_token() {
    let config = VerifierConfig { issuer: Some("i".into()), ..with_secret() };
    let verifier = Verifier::new(config.clone()).expect("a key");
    let shown = format!("{config:?} {verifier:?}");
    assert!(!shown.contains(SECRET) && !shown.contains(&format!("{:?}", SECRET.as_bytes())), "{shown}");
    let token = hs256(&json!({"iss": "somebody else"}));
    let refusal = verifier.verify(token.as_bytes(), None, NOW_S).expect_err("another issuer");
    assert_eq!(refusal.to_string(), "Token is from another issuer than JWT_ISSUER");
}

#[test]
fn two_signatures_spend_a_budget_whether_they_are_right_or_wrong() {
    let (right, other) = (es256(None, &claims()), es256(None, &json!({})));
    let wrong = [right.rsplit_once('.').expect("a token").0, other.rsplit_once('.').expect("a token").1].join(".");
    queen_coop::refill(queen_coop::BUDGET_UNITS);
    assert!(verify(with_public_key(P256_PUBLIC), &right, None).is_ok() && !queen_coop::is_spent());
    assert_eq!(verify(with_public_key(P256_PUBLIC), &wrong, None).map(drop), Err(Refusal::Signature));
    assert!(queen_coop::is_spent());
}
