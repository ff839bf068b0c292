//! Subjects as people paste them from keytool and OpenSSL. Users, rules and quotas keep that text, and the table also finds
//! them by the form that a certificate's [`Subject`](crate::Subject) has.

use x509_parser::asn1_rs::{Any, Tag};

use crate::subject::{KEYWORDS, escaped, hex_of_der};

/// Attributes that tools print by name, and Kafka by object identifier. Their standards fix the type of the value.
const ENCODED: [(&str, &str, Tag); 3] = [
    ("emailAddress", "1.2.840.113549.1.9.1", Tag::Ia5String),
    ("serialNumber", "2.5.4.5", Tag::PrintableString),
    ("dnQualifier", "2.5.4.46", Tag::PrintableString),
];

/// A subject as Kafka writes it, with its attributes in the given order. `None` if the text is not a subject.
#[must_use]
pub fn normalized_subject(text: &str) -> Option<String> {
    let labelled = text.split_once('=').filter(|(label, _)| label.trim().eq_ignore_ascii_case("subject"));
    let (mut rest, mut subject) = (labelled.map_or(text, |(_, rest)| rest), String::new());
    loop {
        let (name, after) = rest.split_once('=')?;
        let (written, after) = after.split_at(value_bytes(after)?);
        subject += &attribute(name.trim(), written.trim_start_matches(' '))?;
        let Some((separator, after)) = after.split_at_checked(1) else { return Some(subject) };
        subject += separator;
        rest = after;
    }
}

/// The same, if that is another text.
pub(crate) fn respelled(text: &str) -> Option<String> {
    normalized_subject(text).filter(|normal| normal != text)
}

/// The length of a value, up to the first separator that is neither quoted nor escaped.
fn value_bytes(text: &str) -> Option<usize> {
    let (mut bytes, mut is_quoted) = (text.bytes().enumerate(), false);
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next()?,
            b'"' => is_quoted = !is_quoted,
            b',' | b'+' if !is_quoted => return Some(at),
            _ => {}
        }
    }
    (!is_quoted).then_some(text.len())
}

fn attribute(name: &str, written: &str) -> Option<String> {
    let keyword = KEYWORDS.iter().map(|(_, keyword)| *keyword).find(|keyword| keyword.eq_ignore_ascii_case(name));
    if let Some(der) = written.trim_end_matches(' ').strip_prefix('#') {
        let is_id = name.contains('.') && name.bytes().all(|byte| byte == b'.' || byte.is_ascii_digit());
        let name = keyword.or(is_id.then_some(name)).filter(|_| der.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
        return Some(format!("{name}=#{}", der.to_ascii_lowercase()));
    }
    let value = unescaped(written)?;
    if let Some(keyword) = keyword {
        return Some(format!("{keyword}={}", escaped(&value)));
    }
    let (_, id, tag) = ENCODED.iter().find(|(known, ..)| known.eq_ignore_ascii_case(name))?;
    Some(format!("{id}=#{}", hex_of_der(&Any::from_tag_and_data(*tag, value.as_bytes()))?))
}

/// A value without its quotes, its escapes, and the spaces after it.
fn unescaped(written: &str) -> Option<String> {
    let (mut rest, mut value, mut kept_bytes) = (written.as_bytes(), Vec::new(), 0);
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
    while let Some(&first) = rest.first() {
        let (byte, after) = match rest {
            [b'\\', high, low, after @ ..] if high.is_ascii_hexdigit() => {
                (Some(digit(high)? << 4 | digit(low)?), after)
            }
            [b'\\', byte, after @ ..] => (Some(*byte), after),
            _ => ((first != b'"').then_some(first), &rest[1..]),
        };
        value.extend(byte);
        rest = after;
        if first != b' ' {
            kept_bytes = value.len();
        }
    }
    value.truncate(kept_bytes);
    String::from_utf8(value).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_tools_print_becomes_what_kafka_writes() {
        for (text, normal) in [
            (" subject= cn = a b , O = shop ", "CN=a b,O=shop"),
            (r#"O="Sales, Inc. ", CN=a + OU=b=c"#, r"O=Sales\, Inc.\ ,CN=a+OU=b\=c"),
            (r"CN=Zo\C3\AB\, x\  , L=\#\00", r"CN=Zoë\, x\ ,L=\#\00"),
            ("EMAILADDRESS=a@b.c, SERIALNUMBER=1", "1.2.840.113549.1.9.1=#16056140622e63,2.5.4.5=#130131"),
            ("2.5.4.12 = #0C014A, CN=", "2.5.4.12=#0c014a,CN="),
        ] {
            assert_eq!([text, normal].map(|it| normalized_subject(it).unwrap()), [normal; 2]);
        }
        for text in ["ann", "a = b", "CN=a,", "CN=\"a", "CN=a\\", r"CN=\ff", "CN=#x", "subject=/O=shop/CN=a"] {
            assert_eq!(normalized_subject(text), None, "{text}");
        }
    }
}
