//! What a client sends to log in as a stored user: the messages of SCRAM, and a certificate.

use base64::{Engine, prelude::BASE64_STANDARD};
use queen_auth::{Change, SaltSeed, ScramCredential, ScramExchange, ScramMechanism, Subject, Table, User};
use queen_ids::TenantId;
use ring::hmac;

const MECHANISM: ScramMechanism = ScramMechanism::Sha256;
const SALTED_PASSWORD: [u8; 32] = [9; 32];

/// The two lines of the input are a client's messages. In the second, `@` stands for the nonce of the answer. With the
/// right proof behind it, only the user `a=n` logs in, and only with that nonce. Without it nobody does.
pub fn scram(data: &[u8]) {
    let mut lines = data.splitn(2, |byte| *byte == b'\n');
    let (first, second) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    let credential = ScramCredential::of_salted_password(MECHANISM, 4096, b"salt", &SALTED_PASSWORD);
    let user = User { name: "a=n".into(), scram: vec![credential.clone()], ..User::default() };
    let mut table = Table::default();
    table.apply(TenantId::DEFAULT, 1, &[Change::User(user)]);
    let start = || ScramExchange::start(MECHANISM, first, &table, &SaltSeed::new(None, [1; 32]), [2; 24]);
    let Ok((exchange, answer)) = start() else { return };
    assert!(exchange.finish(second, &table).is_err());

    let bare = str::from_utf8(first).expect("it was accepted").splitn(3, ',').nth(2).expect("it has a header");
    let [nonce, salt, "i=4096"] = answer.split(',').collect::<Vec<_>>()[..] else { panic!("the answer is {answer}") };
    let own_nonce = bare.split(',').nth(1).expect("it has a nonce");
    assert!(nonce.len() > own_nonce.len() && nonce.starts_with(own_nonce));
    let unsigned = String::from_utf8_lossy(second).replace('@', &nonce[2..]);
    let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes());
    let (client_key, signature) =
        (sign(&SALTED_PASSWORD, "Client Key"), sign(&credential.stored_key, &format!("{bare},{answer},{unsigned}")));
    let proof = Vec::from_iter(client_key.as_ref().iter().zip(signature.as_ref()).map(|(one, other)| one ^ other));
    let message = format!("{unsigned},p={}", BASE64_STANDARD.encode(proof));
    let is_in = start().expect("as before").0.finish(message.as_bytes(), &table).is_ok();
    let is_user = salt == "s=c2FsdA==";
    assert!(is_user || !bare.starts_with("n=a=3Dn,"));
    if is_in {
        let shown = unsigned.split(',').nth(1).expect("it has a nonce");
        assert!(
            is_user && bare.starts_with("n=a=3Dn") && (shown == nonce || shown == [own_nonce, &nonce[2..]].concat())
        );
    } else {
        assert!(!is_user || second != b"c=biws,r=@" || message.len() > 4096);
    }
}

/// The input is the common name in a certificate. Whatever it is, it cannot pass for several attributes, and it can be read
/// back from the subject. As a whole certificate, the input causes no panic. Normalizing leaves a subject as it is.
pub fn subject(data: &[u8]) {
    drop(Subject::of_certificate(data));
    if let Some(normal) = queen_auth::normalized_subject(&String::from_utf8_lossy(data)) {
        assert_eq!(queen_auth::normalized_subject(&normal), Some(normal));
    }
    let element = |tag: u8, parts: &[&[u8]]| {
        let content = parts.concat();
        [&[tag, 0x84], &(content.len() as u32).to_be_bytes()[..], &content].concat()
    };
    let name = element(0x30, &[&element(0x31, &[&element(0x30, &[b"\x06\x03\x55\x04\x03", &element(12, &[data])])])]);
    let (algorithm, time, bits) = (b"\x30\x05\x06\x03\x2b\x65\x70", b"\x17\x0d300101000000Z", b"\x03\x02\x00\x00");
    let (validity, key) = (element(0x30, &[time, time]), element(0x30, &[algorithm, bits]));
    let signed = element(0x30, &[b"\x02\x01\x01", algorithm, &name, &validity, &name, &key]);
    let subject = Subject::of_certificate(&element(0x30, &[&signed, algorithm, bits])).expect("it is a certificate");
    assert_eq!(queen_auth::normalized_subject(&subject.name).as_deref(), Some(&*subject.name));
    let text = subject.name.strip_prefix("CN=").expect("it has a common name");
    let Ok(expected) = str::from_utf8(data) else { return assert!(text.starts_with("#0c")) };
    let (mut read, mut letters) = (String::new(), text.chars());
    while let Some(letter) = letters.next() {
        assert!(!",+=#".contains(letter), "{text}");
        read.extend(match letter {
            '\\' if letters.as_str().starts_with("00") => letters.nth(1).map(|_| '\0'),
            '\\' => letters.next(),
            _ => Some(letter),
        });
    }
    assert_eq!(read, expected);
}
