//! Handshakes while a secret is being replaced, between brokers that know the new one, the previous one, or both.

use queen_wire::mesh::{
    Dialer, Framing, HandshakeError, Identity, Listener, ListenerStep, Next, Proven, Seal, Secret, append_frame,
};
use serde_json::Value;

const LABELS: [&str; 2] = ["queen-mesh/1", queen_wire::peer::LABEL];

fn secret(text: &str) -> Secret {
    Secret::new(text).expect("a secret")
}

fn both() -> Secret {
    secret("new").replacing("old")
}

/// Which of a listener's proofs a dialer reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ProofsRead {
    All,
    /// Like older versions, which know only one secret.
    First,
}

/// Carries out a handshake. Returns the result at the dialer and at the listener, or the dialer's error.
fn handshake(
    dialer: &Secret,
    reads: ProofsRead,
    listener: &Secret,
    label: &'static str,
) -> Result<(Proven, Proven), HandshakeError> {
    let me = Identity {
        server_id: "a".to_owned(),
        http_addr: "http://10.0.0.1:6632".to_owned(),
        epoch: 1,
        lacks_users: false,
    };
    let (dialer, hello) = Dialer::new(dialer.clone(), label, &me, "b:6633", &[1; 16]);
    let mut listener = Listener::new(Some(listener.clone()), label, "b", false, [2; 16]);
    let Ok(ListenerStep::Send((tag, mut challenge))) = listener.step(hello.0, &hello.1) else { panic!("no challenge") };
    if reads == ProofsRead::First {
        let mut fields: Value = serde_json::from_slice(&challenge).expect("JSON");
        fields.as_object_mut().expect("an object").retain(|name, _| ["server_id", "nonce", "mac"].contains(&&**name));
        challenge = serde_json::to_vec(&fields).expect("JSON");
    }
    let step = dialer.step(tag, &challenge)?;
    match listener.step(step.send.0, &step.send.1) {
        Ok(ListenerStep::Proven(there)) => Ok((step.proven, there)),
        other => panic!("the dialer accepts the listener, which returns {other:?}"),
    }
}

/// Whether frames that `out` seals are valid for `expected`.
fn is_same(mut out: Seal, expected: Seal) -> bool {
    let (mut frame, mut framing) = (Vec::new(), Framing::unauthenticated());
    append_frame(&mut frame, 1, b"{}", Some(&mut out));
    framing.trust(Some(expected));
    matches!(framing.next(&frame), Ok(Next::Frame { .. }))
}

/// Brokers get a new secret one after the other, and must be able to connect to each other meanwhile.
#[test]
fn brokers_that_share_one_of_two_secrets_authenticate_with_it() {
    // The expected `with_previous_secret` at the dialer and at the listener; `None` if the handshake fails.
    let cases = [
        (secret("old"), both(), Some((false, true))),
        (both(), secret("old"), Some((true, false))),
        (both(), both(), Some((false, false))),
        (secret("new"), both(), Some((false, false))),
        (both(), secret("new"), Some((false, false))),
        (secret("old"), secret("new"), None),
        (secret("neither"), both(), None),
        (both(), secret("neither"), None),
    ];
    for (case, (dialer, listener, expected)) in cases.iter().enumerate() {
        for label in LABELS {
            // Several times, because the order of the proofs changes.
            for _ in 0..3 {
                let result = handshake(dialer, ProofsRead::All, listener, label);
                let Some(expected) = expected else {
                    assert_eq!(result.expect_err("no secret in common"), HandshakeError::Mac, "{case}");
                    continue;
                };
                let (here, there) = result.unwrap_or_else(|error| panic!("{case}: {error}"));
                assert_eq!((here.with_previous_secret, there.with_previous_secret), *expected, "{case}");
                let (here, there) = (here.seals.expect("keys"), there.seals.expect("keys"));
                assert!(is_same(here.forward, there.forward) && is_same(there.back, here.back), "{case}");
            }
        }
    }
}

/// A broker of an older version reads only one proof, and hangs up if that is made with the secret that it does not
/// know.
#[test]
fn an_older_dialer_connects_at_its_second_attempt_at_the_latest() {
    for known in ["old", "new"] {
        for label in LABELS {
            let (dialer, listener) = (secret(known), both());
            let attempts: Vec<_> =
                (0..5).map(|_| handshake(&dialer, ProofsRead::First, &listener, label).is_ok()).collect();
            assert!(attempts[1..].iter().all(|&is_connected| is_connected), "{known}: {attempts:?}");
        }
    }
}

#[test]
fn a_proof_cannot_be_reflected_with_either_secret() {
    let me = Identity { server_id: "a".to_owned(), http_addr: String::new(), epoch: 1, lacks_users: false };
    let (_, hello) = Dialer::new(secret("guessed"), LABELS[0], &me, "b:6633", &[1; 16]);
    for field in ["mac", "other_mac"] {
        let mut listener = Listener::new(Some(both()), LABELS[0], "b", false, [2; 16]);
        let Ok(ListenerStep::Send((_, challenge))) = listener.step(hello.0, &hello.1) else { panic!("no challenge") };
        let challenge: Value = serde_json::from_slice(&challenge).expect("JSON");
        let reflected = serde_json::json!({ "mac": challenge[field] }).to_string();
        const PROOF: u8 = 7;
        assert_eq!(listener.step(PROOF, reflected.as_bytes()).expect_err("a reflection"), HandshakeError::Mac);
    }
}

#[test]
fn the_legacy_handshake_is_accepted_with_either_secret() {
    for (known, with_previous_secret) in [("old", Some(true)), ("new", Some(false)), ("neither", None)] {
        let (tag, hello) = Dialer::legacy_handshake(Some(&secret(known)), "older", &[1; 16]);
        let step = Listener::new(Some(both()), LABELS[0], "b", true, [2; 16]).step(tag, &hello);
        let taken = match step {
            Ok(ListenerStep::Proven(proven)) => Some(proven.with_previous_secret),
            _ => None,
        };
        assert_eq!(taken, with_previous_secret, "{known}");
    }
}

#[test]
fn an_empty_secret_is_never_accepted() {
    assert!(Secret::new("").is_none());
    let listener = secret("new").replacing("");
    let hello = Dialer::legacy_handshake(None, "anybody", &[1; 16]);
    let step = Listener::new(Some(listener), LABELS[0], "b", true, [2; 16]).step(hello.0, &hello.1);
    assert_eq!(step.expect_err("its MAC is made with an empty key"), HandshakeError::Mac);
}
