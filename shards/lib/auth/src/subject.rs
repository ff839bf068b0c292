//! The subject of a client's certificate as text. It is the name of a principal, so it is written as Kafka writes it:
//! as Java's `X500Principal` does for RFC 2253.

use std::fmt::Write as _;

use x509_parser::{
    asn1_rs::{Any, Class, Tag},
    x509::{AttributeTypeAndValue, X509Name},
};

/// The attributes that have a name. Any other is written as its object identifier.
pub(crate) const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// The types of values that are written as text.
const STRINGS: [Tag; 6] =
    [Tag::Utf8String, Tag::PrintableString, Tag::T61String, Tag::Ia5String, Tag::GeneralString, Tag::BmpString];

/// What a certificate says of its holder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// Such as `CN=ann,O=shop`. It is never empty.
    pub name: Box<str>,
    /// When the certificate expires, in seconds since 1970.
    pub expires_s: u64,
}

impl Subject {
    /// Reads a certificate in DER, and does not verify it. `None` if it is damaged, or its subject is empty.
    #[must_use]
    pub fn of_certificate(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let expires_s = u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0);
        Some(Self { name: text_of(certificate.subject()).filter(|name| !name.is_empty())?.into(), expires_s })
    }
}

fn text_of(name: &X509Name<'_>) -> Option<String> {
    let parts = name.iter().map(|part| Some(part.iter().map(attribute).collect::<Option<Vec<_>>>()?.join("+")));
    let mut parts = parts.collect::<Option<Vec<_>>>()?;
    parts.reverse();
    Some(parts.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let (id, value) = (attribute.attr_type().to_id_string(), attribute.attr_value());
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == id).map(|(_, keyword)| *keyword);
    let is_string = value.class() == Class::Universal && value.header.is_primitive() && STRINGS.contains(&value.tag());
    // Java replaces what is not UTF-8 with U+FFFD. That would give different subjects one name.
    Some(match (keyword, str::from_utf8(value.data)) {
        (Some(keyword), Ok(text)) if is_string => format!("{keyword}={}", escaped(text)),
        _ => format!("{}=#{}", keyword.unwrap_or(&id), hex_of_der(value)?),
    })
}

pub(crate) fn escaped(value: &str) -> String {
    const PADDING: [char; 2] = [' ', '\r'];
    let inner = value.len() - value.trim_start_matches(PADDING).len()..value.trim_end_matches(PADDING).len();
    let mut text = String::with_capacity(value.len());
    for (at, letter) in value.char_indices() {
        match letter {
            '\0' => text.push_str("\\00"),
            _ if !inner.contains(&at) || ",=+<>#;\"\\".contains(letter) => text.extend(['\\', letter]),
            _ => text.push(letter),
        }
    }
    text
}

/// `None` for a tag of several bytes, which Java refuses too.
pub(crate) fn hex_of_der(value: &Any<'_>) -> Option<String> {
    let number = u8::try_from(value.tag().0).ok().filter(|number| *number < 0x1f)?;
    let mut der = vec![(value.class() as u8) << 6 | u8::from(value.header.is_constructed()) << 5 | number];
    let length = Vec::from_iter(value.data.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0));
    match length[..] {
        [] => der.push(0),
        [short @ ..0x80] => der.push(short),
        _ => der.extend([0x80 | length.len() as u8].iter().chain(&length)),
    }
    Some(der.iter().chain(value.data).fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").expect("a string takes any text");
        hex
    }))
}

#[cfg(test)]
mod tests {
    use x509_parser::prelude::FromDer;

    use super::*;

    fn element(tag: u8, content: &[u8]) -> Vec<u8> {
        let length: &[u8] = if content.len() < 0x80 { &[content.len() as u8] } else { &[0x81, content.len() as u8] };
        [&[tag], length, content].concat()
    }

    /// The text of a name with one attribute, whose identifier is 2.5.4.`kind`.
    fn written(kind: u8, tag: u8, value: &[u8]) -> String {
        let attribute = element(0x30, &[element(6, &[85, 4, kind]), element(tag, value)].concat());
        let der = element(0x30, &element(0x31, &attribute));
        text_of(&X509Name::from_der(&der).unwrap().1).unwrap()
    }

    /// The texts are what OpenJDK 17 prints.
    #[test]
    fn a_value_is_written_as_java_writes_it() {
        for (tag, value, text) in [
            (12, r#"a=b#c,d+e;f<g>h"i\j/k"#, r#"CN=a\=b\#c\,d\+e\;f\<g\>h\"i\\j/k"#),
            (12, "  a b  ", r"CN=\ \ a b\ \ "),
            (12, "\r a\r\n\r", "CN=\\\r\\ a\r\n\\\r"),
            (12, "   ", r"CN=\ \ \ "),
            (12, "", "CN="),
            (12, "a\0b\tc", "CN=a\\00b\tc"),
            (12, "Zoë 日本", "CN=Zoë 日本"),
            (20, "Zoë", "CN=Zoë"),
            (27, "ab", "CN=ab"),
            (30, "\0Z\0o", r"CN=\00Z\00o"),
            (28, "\0\0\0Z", "CN=#1c040000005a"),
            (26, "ab", "CN=#1a026162"),
            (2, "\x01", "CN=#020101"),
        ] {
            assert_eq!(written(3, tag, value.as_bytes()), text);
        }
        assert_eq!(written(5, 19, b""), "2.5.4.5=#1300");
        assert_eq!(written(5, 19, &[b'1'; 130]), format!("2.5.4.5=#138182{}", "31".repeat(130)));
    }

    #[test]
    fn values_that_are_not_utf_8_stay_apart() {
        assert_eq!([written(3, 20, b"Zo\xeb"), written(3, 20, b"Zo\xe9")], ["CN=#14035a6feb", "CN=#14035a6fe9"]);
    }
}
