//! Tokens: authentication, authorization, and that neither tokens nor secrets are ever logged.

use std::time::{Duration, Instant};

use crate::common::{self, Broker, Connection, Issuer, Response, SECRET, eventually, in_s, new_key, token};
use queen_auth::{Access, Roles};
use queen_data::route_lines;
use queen_testing::{free_port, jwt::Key, short_or_long};
use rcgen::{KeyPair, PublicKeyData};
use serde_json::{Value, json};

const ON: [(&str, &str); 2] = [("JWT_ENABLED", "true"), ("JWT_SECRET", SECRET)];
const LISTING: &str = "/api/v1/resources/queues";
const TENANT: &str = "6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab";

/// Sends a request, with a token if there is one.
fn send(client: &mut Connection, method: &str, target: &str, token: Option<&str>, body: &[u8]) -> Response {
    let bearer = token.map(|token| format!("Bearer {token}"));
    let headers: Vec<_> = bearer.iter().map(|bearer| ("authorization", bearer.as_str())).collect();
    client.request_with(method, target, &headers, body)
}

/// Reads the listing of durable queues with a token. Returns status and code if it is rejected.
fn listing(client: &mut Connection, token: &str) -> Result<(), (u16, String)> {
    let response = send(client, "GET", LISTING, Some(token), b"");
    if response.status == 200 { Ok(()) } else { Err(response.failure()) }
}

fn rejected(status: u16, code: &str) -> Result<(), (u16, String)> {
    Err((status, code.to_owned()))
}

#[test]
fn every_route_accepts_only_the_roles_of_its_access_level() {
    let broker = Broker::start_ready(&ON);
    let mut client = broker.connect();
    let skipped = ["/", "/livez", "/readyz", "/health", "/metrics", "/metrics/prometheus"];
    let mut checked = 0;
    for line in route_lines() {
        let target: Vec<_> =
            line.path.split('/').map(|part| if part.starts_with(':') { "named" } else { part }).collect();
        let target = target.join("/");
        let what = format!("{} {target}", line.method);
        let body: &[u8] = if line.method == "GET" { b"" } else { b"{}" };
        let answer = send(&mut client, line.method, &target, None, body);
        if skipped.contains(&line.path) {
            assert_eq!(answer.status, 200, "{what} without a token");
            continue;
        }
        if line.path == "/page/:file" {
            assert_eq!(send(&mut client, "GET", "/page/main.js", None, b"").status, 200, "{what} without a token");
            continue;
        }
        assert_eq!(answer.failure(), (401, "auth_required".to_owned()), "{what} without a token");
        assert_eq!(answer.header("www-authenticate"), Some("Bearer"));
        for role in ["read-only", "write-only", "read-write", "admin", "nothing"] {
            let token = token(&json!({ "sub": "somebody", "role": role }));
            let answer = send(&mut client, line.method, &target, Some(&token), body);
            if Roles::from_names([role]).allow(line.access) {
                assert!(!matches!(answer.status, 401 | 403), "{what} as {role}: {} {}", answer.status, answer.text());
            } else {
                assert_eq!(answer.failure(), (403, "forbidden".to_owned()), "{what} as {role}");
            }
            checked += 1;
        }
    }
    assert!(checked >= 5 * 30, "only {checked} responses were checked");
}

#[test]
fn roles_and_routes_have_the_documented_access_levels() {
    let levels = [Access::Read, Access::Push, Access::ReadWrite, Access::Admin];
    for (role, allowed) in [
        ("read-only", [true, false, false, false]),
        ("write-only", [false, true, false, false]),
        ("read-write", [true, true, true, false]),
        ("admin", [true; 4]),
        ("emperor", [false; 4]),
    ] {
        assert_eq!(levels.map(|level| Roles::from_names([role]).allow(level)), allowed, "{role}");
    }
    let level = |method: &str, path: &str| {
        route_lines().find(|line| line.method == method && line.path == path).map(|line| line.access)
    };
    for (method, path, expected) in [
        ("POST", "/api/v1/push", Access::Push),
        ("POST", "/api/v1/ephemeral/push", Access::Push),
        ("GET", "/api/v1/ephemeral/queues", Access::Read),
        ("GET", "/api/v1/ephemeral/queues/:queue/depth", Access::Read),
        ("GET", "/api/v1/ephemeral/pop", Access::ReadWrite),
        ("POST", "/api/v1/ephemeral/request", Access::ReadWrite),
        ("DELETE", "/api/v1/ephemeral/queue/:queue", Access::ReadWrite),
        ("GET", "/api/v1/pop/queue/:queue", Access::ReadWrite),
        ("GET", "/api/v1/kv/:namespace/*key", Access::Read),
        ("PUT", "/api/v1/kv/:namespace/*key", Access::ReadWrite),
        ("POST", "/api/v1/transaction", Access::ReadWrite),
        ("POST", "/api/v1/configure", Access::ReadWrite),
        ("DELETE", "/api/v1/resources/queues/:queue", Access::Admin),
        ("POST", "/api/v1/resources/queues/:queue/log-start", Access::Admin),
        ("POST", "/api/v1/system/ephemeral", Access::Admin),
        ("PUT", "/api/v1/system/ephemeral/quota/:tenant", Access::Admin),
        ("PUT", "/api/v1/system/features", Access::Admin),
    ] {
        assert_eq!(level(method, path), Some(expected), "{method} {path}");
    }
}

#[test]
fn a_message_keeps_the_subject_of_the_token_that_it_was_pushed_with() {
    let broker = Broker::start(&ON);
    let mut client = broker.connect();
    let push = json!({ "queue": "q", "payload": 1, "producerSub": "mallory" });
    for subject in ["ada", &"x".repeat(256)] {
        let token = token(&json!({ "sub": subject, "role": "admin" }));
        let mut send =
            |target: &str, body: Value| send(&mut client, "POST", target, Some(&token), body.to_string().as_bytes());
        assert_eq!(send("/api/v1/push", json!({ "items": [push] })).status, 201);
        let mut operation = push.clone();
        operation["type"] = json!("push");
        assert_eq!(send("/api/v1/transaction", json!({ "operations": [operation] })).json()["success"], true);
    }
    let token = token(&json!({ "role": "admin" }));
    let popped = send(&mut client, "GET", "/api/v1/pop/queue/q", Some(&token), b"").json();
    let subjects: Vec<&Value> =
        popped["messages"].as_array().expect("messages").iter().map(|message| &message["producerSub"]).collect();
    // A longer subject than OpenID Connect allows is left out.
    assert_eq!(subjects, [&json!("ada"), &json!("ada"), &Value::Null, &Value::Null]);
}

#[test]
fn only_authenticated_clients_learn_that_a_path_does_not_exist() {
    let broker = Broker::start(&ON);
    let mut client = broker.connect();
    for target in ["/api/v1/nothing", "/nothing", "/api/v1/push/"] {
        assert_eq!(
            send(&mut client, "GET", target, None, b"").failure(),
            (401, "auth_required".to_owned()),
            "{target}"
        );
        let token = token(&json!({ "role": "read-only" }));
        let known = send(&mut client, "GET", target, Some(&token), b"");
        assert_eq!(known.failure(), (404, "no_such_route".to_owned()), "{target}");
    }
}

#[test]
fn a_token_is_accepted_with_and_without_the_bearer_prefix() {
    let broker = Broker::start(&ON);
    let mut client = broker.connect();
    let token = token(&json!({ "roles": ["write-only", "read-only"], "exp": in_s(600) }));
    for value in [format!("Bearer {token}"), format!("bearer  {token}"), token.clone()] {
        let answer = client.request_with("GET", LISTING, &[("Authorization", &value)], b"");
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
    let answer = client.request_with("GET", LISTING, &[("Authorization", &format!("Basic {token}"))], b"");
    assert_eq!(answer.failure(), (401, "invalid_token".to_owned()));
}

#[test]
fn an_invalid_token_is_rejected_with_its_reason() {
    let broker = Broker::start(&ON);
    let mut client = broker.connect();
    let good = json!({ "role": "admin", "exp": in_s(600) });
    assert_eq!(listing(&mut client, &token(&good)), Ok(()));
    assert_eq!(listing(&mut client, &token(&json!({ "role": "admin", "exp": in_s(-20) }))), Ok(()), "within the skew");
    let expired = token(&json!({ "role": "admin", "exp": in_s(-40) }));
    assert_eq!(listing(&mut client, &expired), rejected(401, "token_expired"));
    let not_yet_valid = token(&json!({ "role": "admin", "nbf": in_s(600) }));
    assert_eq!(listing(&mut client, &not_yet_valid), rejected(401, "invalid_token"));
    assert_eq!(listing(&mut client, &Key::secret("another").token(None, &good)), rejected(401, "invalid_token"));
    let longer = Key::secret(SECRET).token_with(&json!({ "alg": "HS512" }), &good);
    assert_eq!(listing(&mut client, &longer), rejected(401, "invalid_token"));
    let (_, rest) = token(&good).split_once('.').map(|(head, rest)| (head.to_owned(), rest.to_owned())).expect("parts");
    let (claims, _) = rest.split_once('.').expect("three parts");
    // {"alg":"none"} and {"alg":"NONE","typ":"JWT"}
    for head in ["eyJhbGciOiJub25lIn0", "eyJhbGciOiJOT05FIiwidHlwIjoiSldUIn0"] {
        assert_eq!(listing(&mut client, &format!("{head}.{claims}.")), rejected(401, "invalid_token"));
    }
    let huge = token(&json!({ "role": "admin", "more": "x".repeat(13_000) }));
    assert_eq!(listing(&mut client, &huge), rejected(401, "invalid_token"));
    for garbage in ["x", "x.y.z", "..", "...", "a.b", "%%%.%%%.%%%", "eyJhbGciOiJIUzI1NiJ9..", "null", "Bearer"] {
        let answer = send(&mut client, "GET", LISTING, Some(garbage), b"");
        assert_eq!(answer.status, 401, "{garbage}: {}", answer.text());
    }
    assert_eq!(listing(&mut client, &token(&good)), Ok(()), "the connection and the broker still work");
}

#[test]
fn a_cached_token_expires_on_time() {
    let broker = Broker::start(&ON);
    let mut client = broker.connect();
    // The token expired 28 seconds ago. With the clock skew of 30 seconds it stays valid for 2 more seconds.
    let token = eventually("a token that arrives before its end", || {
        let token = token(&json!({ "role": "admin", "exp": in_s(-28) }));
        listing(&mut client, &token).is_ok().then_some(token)
    });
    eventually("the end of the token", || {
        (listing(&mut client, &token) == rejected(401, "token_expired")).then_some(())
    });
}

#[test]
fn a_public_key_is_not_accepted_as_a_shared_secret() {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let pem = key.public_key_pem();
    let broker = Broker::start(&[("JWT_ENABLED", "true"), ("JWT_PUBLIC_KEY", &pem)]);
    let mut client = broker.connect();
    let claims = json!({ "role": "admin" });
    let good = Key::from_pem(&key.serialize_pem()).token(None, &claims);
    assert_eq!(listing(&mut client, &good), Ok(()));
    for secret in [pem.as_bytes(), pem.trim_end().as_bytes(), key.der_bytes()] {
        let forged = Key::secret(secret).token(None, &claims);
        assert_eq!(listing(&mut client, &forged), rejected(401, "invalid_token"));
    }
    let other = new_key().token(None, &claims);
    assert_eq!(listing(&mut client, &other), rejected(401, "invalid_token"));
}

#[test]
fn issuer_and_audience_must_match_the_settings() {
    let broker = Broker::start(&[ON[0], ON[1], ("JWT_ISSUER", "us"), ("JWT_AUDIENCE", "queen")]);
    let mut client = broker.connect();
    let claims = |iss: &str, aud: Value| token(&json!({ "role": "admin", "iss": iss, "aud": aud }));
    assert_eq!(listing(&mut client, &claims("us", json!("queen"))), Ok(()));
    assert_eq!(listing(&mut client, &claims("us", json!(["other", "queen"]))), Ok(()));
    assert_eq!(listing(&mut client, &claims("them", json!("queen"))), rejected(401, "invalid_token"));
    assert_eq!(listing(&mut client, &claims("us", json!("other"))), rejected(401, "invalid_token"));
    assert_eq!(listing(&mut client, &token(&json!({ "role": "admin" }))), rejected(401, "invalid_token"));
}

/// Starts a broker, and waits until it has the issuer's key.
fn start_with_keys_of(issuer: &Issuer) -> Broker {
    let broker = Broker::start(&[ON[0], ("JWT_JWKS_URL", &issuer.url())]);
    eventually("the issuer's key", || (broker.counter("queen_signing_keys") == 1).then_some(()));
    broker
}

/// Waits for the cooldown of ten seconds between two fetches.
#[test]
#[ignore = "takes long: ./test --all"]
fn an_unknown_signing_key_is_fetched_for_the_request_that_needs_it() {
    let issuer = Issuer::start();
    let broker = start_with_keys_of(&issuer);
    let mut client = broker.connect();
    let claims = json!({ "role": "admin", "exp": in_s(600) });
    let first = issuer.token("first", &claims);
    assert_eq!(listing(&mut client, &first), Ok(()));
    // The broker limits the fetches that unknown key ids can cause, so it may take a while to fetch the new key.
    issuer.add_key("second");
    let second = issuer.token("second", &claims);
    issuer.remove_key("first");
    eventually("the new key", || listing(&mut client, &second).is_ok().then_some(()));
    assert_eq!(listing(&mut client, &first), rejected(401, "invalid_token"), "the issuer no longer serves its key");
}

#[test]
fn unknown_key_ids_do_not_flood_the_issuer_with_fetches() {
    let issuer = Issuer::start();
    let broker = start_with_keys_of(&issuer);
    let mut client = broker.connect();
    let claims = json!({ "role": "admin" });
    assert_eq!(listing(&mut client, &issuer.token("first", &claims)), Ok(()));
    let (started, before) = (Instant::now(), issuer.fetch_count());
    for n in 0..short_or_long(30, 300) {
        let forged = new_key().token(Some(&format!("made-up-{n}")), &claims);
        assert_eq!(listing(&mut client, &forged), rejected(401, "invalid_token"));
    }
    // The cooldown is ten seconds, on a clock that counts whole ones.
    let (fetches, allowed) = (issuer.fetch_count() - before, 1 + started.elapsed().as_secs() / 9);
    assert!(fetches as u64 <= allowed, "{fetches} fetches for made-up keys in {:?}", started.elapsed());
}

#[test]
fn a_slow_issuer_delays_only_the_request_that_needs_its_keys() {
    let issuer = Issuer::start();
    issuer.hold();
    let broker = Broker::start(&[ON[0], ON[1], ("JWT_JWKS_URL", &issuer.url())]);
    let claims = json!({ "role": "admin" });
    let mut held = broker.connect();
    let signed = issuer.token("first", &claims);
    let push = json!({ "queue": "q", "messages": [{ "payload": "held" }] }).to_string();
    let bearer = format!("Bearer {signed}");
    let headers = [("authorization", bearer.as_str())];
    held.send(common::request("POST", "/api/v1/ephemeral/push", &headers, push.as_bytes()));
    let mut others: Vec<_> = (0..8).map(|_| broker.connect()).collect();
    let known = token(&claims);
    for other in &mut others {
        assert_eq!(listing(other, &known), Ok(()));
    }
    assert!(held.is_silent_for(Duration::from_millis(50)), "the request waits while all others are served");
    issuer.release();
    let answer = held.response();
    assert_eq!((answer.status, answer.json()), (201, json!({ "pushed": 1 })), "served once the keys were there");
    assert_eq!(listing(&mut held, &signed), Ok(()), "the connection still works");
}

#[test]
fn an_unreachable_issuer_affects_only_requests_that_need_its_keys() {
    let dead = format!("127.0.0.1:{}", free_port());
    let broker = Broker::start(&[ON[0], ON[1], ("JWT_JWKS_URL", &format!("http://{dead}/keys.json"))]);
    let mut client = broker.connect();
    let claims = json!({ "role": "admin" });
    assert_eq!(listing(&mut client, &token(&claims)), Ok(()));
    let answer = send(&mut client, "GET", LISTING, Some(&Issuer::start().token("first", &claims)), b"");
    assert_eq!(answer.failure(), (503, "auth_unavailable".to_owned()));
    assert!(answer.header("retry-after").is_some());
}

#[test]
fn auth_me_describes_the_caller() {
    let open = Broker::start(&[]);
    let me = open.connect().get("/auth/me").json();
    assert_eq!((&me["user_id"], &me["role"], &me["standalone"]), (&json!("standalone"), &json!("admin"), &json!(true)));
    let broker = Broker::start(&[ON[0], ON[1], ("QUEEN_TENANCY_HEADER", "true")]);
    let mut client = broker.connect();
    let token = token(&json!({ "sub": "ann\"", "role": "read-write", "tenant_id": TENANT }));
    let me = send(&mut client, "GET", "/auth/me", Some(&token), b"").json();
    assert_eq!(me, json!({ "user_id": "ann\"", "role": "read-write", "tenant_id": TENANT, "standalone": false }));
    assert_eq!(send(&mut client, "GET", "/auth/me", None, b"").failure(), (401, "auth_required".to_owned()));
}

#[test]
fn rejected_requests_are_counted_by_error_code() {
    let issuer = Issuer::start();
    let broker = Broker::start(&[ON[0], ON[1], ("JWT_JWKS_URL", &issuer.url())]);
    let mut client = broker.connect();
    for _ in 0..3 {
        send(&mut client, "GET", LISTING, None, b"");
    }
    let weak = token(&json!({ "role": "write-only" }));
    assert_eq!(listing(&mut client, &weak), rejected(403, "forbidden"));
    let count = |code| broker.counter(&format!("queen_refused_requests_total{{code=\"{code}\"}}"));
    assert_eq!((count("auth_required"), count("forbidden"), count("token_expired")), (3, 1, 0));
    eventually("the issuer's key", || (broker.counter("queen_signing_keys") == 1).then_some(()));
    assert!(broker.counter("queen_signing_key_fetches_total") >= 1);
}

#[test]
fn only_the_configured_paths_skip_authentication() {
    let broker = Broker::start(&[ON[0], ON[1], ("JWT_SKIP_PATHS", "/health,/auth/me")]);
    let mut client = broker.connect();
    assert_eq!(send(&mut client, "GET", "/auth/me", None, b"").status, 200);
    assert_eq!(send(&mut client, "GET", "/metrics", None, b"").failure(), (401, "auth_required".to_owned()));
}

#[test]
fn a_tenant_header_cannot_contradict_the_tenant_in_the_token() {
    let settings = [ON[0], ON[1], ("QUEEN_TENANCY_HEADER", "true"), ("QUEEN_EPHEMERAL_REQUIRE_GRANT", "false")];
    let broker = Broker::start(&settings);
    let mut client = broker.connect();
    let other = TENANT.replace("6f2c", "7f2c");
    let mut ask = |claims: Value, header: Option<&str>, target: &str| {
        let bearer = format!("Bearer {}", token(&claims));
        let mut headers = vec![("authorization", bearer.as_str())];
        headers.extend(header.map(|tenant| ("x-queen-tenant", tenant)));
        let answer = client.request_with("GET", target, &headers, b"");
        if answer.status == 200 { Ok(answer.json()["tenant_id"].clone()) } else { Err(answer.failure()) }
    };
    let own = json!({ "role": "read-write", "tenant_id": TENANT });
    assert_eq!(ask(own.clone(), None, "/auth/me"), Ok(json!(TENANT)));
    assert_eq!(ask(own.clone(), Some(&TENANT.to_uppercase()), "/auth/me"), Ok(json!(TENANT)));
    assert_eq!(ask(own, Some(&other), "/auth/me"), Err((403, "forbidden".to_owned())));
    let without_tenant = json!({ "role": "read-write" });
    assert_eq!(ask(without_tenant.clone(), Some(&other), "/auth/me"), Err((403, "forbidden".to_owned())));
    assert_eq!(ask(without_tenant, None, "/auth/me"), Ok(json!("00000000-0000-0000-0000-000000000001")));
    let operator = json!({ "role": "admin" });
    assert_eq!(ask(operator.clone(), Some(&other), "/auth/me"), Ok(json!(other)));
    assert!(ask(operator, None, "/api/v1/system/ephemeral").is_ok());
    let bound = json!({ "role": "admin", "tenant_id": TENANT });
    assert_eq!(ask(bound.clone(), None, "/api/v1/system/ephemeral"), Err((403, "forbidden".to_owned())));
    assert_eq!(ask(bound, None, "/status"), Err((403, "forbidden".to_owned())), "/status covers all tenants");
    let invalid = json!({ "role": "admin", "tenant_id": "acme" });
    assert_eq!(ask(invalid, None, "/auth/me"), Err((403, "forbidden".to_owned())));
}

#[test]
fn the_name_of_the_tenant_claim_can_be_configured() {
    let settings = [ON[0], ON[1], ("QUEEN_TENANCY_HEADER", "true"), ("JWT_TENANT_CLAIM", "org")];
    let broker = Broker::start(&settings);
    let token = token(&json!({ "role": "read-only", "org": TENANT }));
    assert_eq!(send(&mut broker.connect(), "GET", "/auth/me", Some(&token), b"").json()["tenant_id"], TENANT);
}

#[test]
fn tokens_and_secrets_never_appear_in_the_log_or_in_responses() {
    let issuer = Issuer::start();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let pem = key.public_key_pem();
    let url = issuer.url();
    let mut broker = Broker::start_tls(&[
        ON[0],
        ON[1],
        ("JWT_JWKS_URL", &url),
        ("JWT_PUBLIC_KEY", &pem),
        ("RUST_LOG", "trace"),
        ("QUEEN_LOG_JSON", "true"),
        ("QUEEN_TENANCY_HEADER", "true"),
    ]);
    let mut client = broker.connect();
    let claims = json!({ "sub": "subject-of-a-token", "role": "admin", "exp": in_s(600) });
    let expired = json!({ "sub": "subject-of-a-token", "role": "admin", "exp": in_s(-600) });
    let tokens =
        [token(&claims), token(&expired), issuer.token("first", &claims), "not-even.a-token.at-all".to_owned()];
    let push = json!({ "queue": "q", "messages": [{ "payload": "payload-of-a-message" }] }).to_string();
    let mut answers = String::new();
    for token in &tokens {
        for (method, target, body) in [
            ("GET", LISTING, ""),
            ("POST", "/api/v1/ephemeral/push", push.as_str()),
            ("POST", "/api/v1/push", "{not json"),
            ("PUT", &format!("/api/v1/system/ephemeral/quota/{TENANT}"), "{}"),
            ("GET", "/nothing", ""),
        ] {
            answers += send(&mut client, method, target, Some(token), body.as_bytes()).text();
        }
    }
    let key_file = broker.certificates().settings()[1].1.clone();
    let private = std::fs::read_to_string(&key_file).expect("the key");
    broker.signal(rustix::process::Signal::HUP);
    eventually("the reload", || broker.log().contains("SIGHUP: reloaded").then_some(()));
    broker.sigterm();
    let log = broker.log();
    assert!(log.contains("queen starts") && log.contains("stopped"), "the log covers start and stop");
    let pieces = tokens.iter().flat_map(|token| token.split('.').map(str::to_owned)).filter(|piece| piece.len() > 12);
    let lines = |pem: &str| pem.lines().filter(|line| !line.contains("---")).map(str::to_owned).collect::<Vec<_>>();
    let secrets = [SECRET.to_owned(), "payload-of-a-message".to_owned()];
    for secret in pieces.chain(secrets).chain(lines(&pem)).chain(lines(&private)) {
        assert!(!log.contains(&secret), "{secret} is in the log");
        assert!(!answers.contains(&secret), "{secret} is in a response");
    }
}

/// A token of a writer that is as long as a token may be.
fn longest_token() -> String {
    let with = |filler| token(&json!({ "role": "read-write", "groups": "g".repeat(filler) }));
    let fillers: Vec<usize> = (0..16 * 1024).collect();
    with(fillers.partition_point(|&filler| with(filler).len() <= 16 * 1024) - 1)
}

#[test]
fn a_token_may_have_16_kib_beside_other_long_headers() {
    let broker = Broker::start(&ON);
    let mut client = broker.connect();
    let (bearer, cookie) = (format!("Bearer {}", longest_token()), "c".repeat(15_000));
    let response = client.request_with("GET", LISTING, &[("authorization", &bearer), ("cookie", &cookie)], b"");
    assert_eq!(response.status, 200, "{}", response.text());
    let response = send(&mut client, "GET", LISTING, Some(&format!("{}AAAA", longest_token())), b"");
    assert!(response.status == 401 && response.text().contains("may have 16384 bytes"), "{}", response.text());
}

#[test]
fn a_setting_names_the_claim_with_the_roles() {
    let (reader, admin) = (json!(["other", "read-only"]), "admin");
    for (claim, claims) in [
        ("realm_access.roles", json!({ "realm_access": { "roles": reader }, "role": admin })),
        ("resource_access.my.app.roles", json!({ "resource_access": { "my.app": { "roles": reader } } })),
        ("https://example.com/roles", json!({ "https://example.com/roles": "read-only", "roles": [admin] })),
    ] {
        let broker = Broker::start(&[ON[0], ON[1], ("JWT_ROLE_CLAIM", claim)]);
        let mut client = broker.connect();
        assert_eq!(send(&mut client, "GET", "/auth/me", Some(&token(&claims)), b"").json()["role"], "read-only");
        assert_eq!(listing(&mut client, &token(&json!({ "role": admin }))), rejected(403, "forbidden"), "{claim}");
    }
}
