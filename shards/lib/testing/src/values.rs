//! Random values, and the many ways to write each in JSON and in CBOR. Nothing here uses the broker's converters, so it is
//! their oracle.

use std::fmt::{self, Write};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::Random;

/// What a value means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// Null.
    Null,
    /// A boolean.
    Boolean(bool),
    /// An integer of any size, in decimal.
    Integer(String),
    /// The bits of a finite double.
    Double(u64),
    /// A text.
    Text(String),
    /// A list.
    List(Vec<Value>),
    /// Members in their order. Names may be repeated.
    Map(Vec<(String, Value)>),
    /// An item of CBOR that JSON cannot say.
    Opaque(Vec<u8>),
}

const INTEGERS: &[&str] = &[
    "23",
    "24",
    "256",
    "65536",
    "4294967296",
    "9007199254740993",
    "9223372036854775808",
    "9223372036854775809",
    "18446744073709551615",
    "18446744073709551616",
    "18446744073709551617",
    "340282366920938463463374607431768211456",
];

const DOUBLES: &[f64] = &[0.0, 1.0, 0.1, 449.491_064_788_738_13, 1e15, 1e16, 1e23, 5e-324, f64::MIN_POSITIVE, f64::MAX];

const CHARACTERS: &[char] = &[
    'a', 'Z', ' ', '"', '\\', '/', ',', ':', ']', '}', '\0', '\n', '\u{1f}', '\u{7f}', 'é', '\u{2028}', '\u{feff}',
    '😀',
];

const OPAQUE: &[&[u8]] = &[
    b"\x40",
    b"\x43abc",
    b"\x5f\x41a\x42bc\xff",
    b"\xf7",
    b"\xf0",
    b"\xf8\xff",
    b"\xf9\x7c\x00",
    b"\xfa\xff\x80\x00\x00",
    b"\xfb\x7f\xf8\x00\x00\x00\x00\x00\x01",
    b"\xc1\x01",
    b"\xc2\x01",
    b"\xc4\x82\x20\x0f",
    b"\xd9\x01\x02\x82\x01\xf9\x3e\x00",
    b"\xa1\x01\x02",
    b"\xa2\x61a\xa1\x80\x01\x02\x03",
    b"\xbf\x61a\x81\x01\x41b\x02\x61c\x03\xff",
    b"\x63\xed\xa0\xbd",
    b"\x7f\x61\xc3\x61\xa9\xff",
    b"\xa1\x65$cbor\x64AQ==",
];

impl Value {
    /// A value that is nested at most `depth` deep.
    pub fn random(random: &mut Random, depth: u32) -> Self {
        // Now and then more than a first byte can count.
        let length = |random: &mut Random| if random.one_in(12) { random.within(22..=26) } else { random.below(4) };
        let sign = |random: &mut Random| random.pick(&["", "-"]);
        match random.below(if depth == 0 { 9 } else { 14 }) {
            0 => random.pick(&[None, Some(false), Some(true)]).map_or(Self::Null, Self::Boolean),
            1 => Self::Integer(format!("{}{}", sign(random), random.pick(INTEGERS))),
            2 => Self::Integer((random.next_u64().cast_signed() >> random.below(64)).to_string()),
            3 => {
                let digits: String = (0..random.below(60)).map(|_| char::from(b'0' + random.below(10))).collect();
                Self::Integer(format!("{}{}{digits}", sign(random), random.within(1..=9)))
            }
            4..=6 => Self::Double(random_double(random).to_bits() ^ random.below(2_u64) << 63),
            7 => Self::Text(random_text(random)),
            8 => Self::Opaque(random.pick(OPAQUE).to_vec()),
            9..=11 => Self::List((0..length(random)).map(|_| Self::random(random, depth - 1)).collect()),
            _ => {
                let member = |random: &mut Random| match (random.below(8), Self::random(random, depth - 1)) {
                    (0, Self::Text(text)) => ("$cbor".to_owned(), Self::Text(text + "?")),
                    (0, value) => ("$cbor".to_owned(), value),
                    (1, value) => ("type".to_owned(), value),
                    (_, value) => (random_text(random), value),
                };
                Self::Map((0..length(random)).map(|_| member(random)).collect())
            }
        }
    }

    /// The value in CBOR with definite lengths, the shortest heads, and floats of 64 bits.
    pub fn shortest_cbor(&self) -> Vec<u8> {
        let mut writer = CborWriter { random: None, out: Vec::new() };
        writer.value(self);
        writer.out
    }

    /// The value in any of the ways that RFC 8949 has for it.
    pub fn any_cbor(&self, random: &mut Random) -> Vec<u8> {
        let mut writer = CborWriter { random: Some(random), out: Vec::new() };
        writer.value(self);
        writer.out
    }

    /// The value in any of the ways that RFC 8259 has for it.
    pub fn any_json(&self, random: &mut Random) -> String {
        let space = |random: &mut Random| random.pick(&["", "", "", " ", "\n\t\r "]);
        let text = match self {
            Self::Null => "null".to_owned(),
            Self::Boolean(value) => value.to_string(),
            Self::Integer(digits) => digits.clone(),
            Self::Double(bits) => {
                let number = f64::from_bits(*bits);
                match random.below(4) {
                    0 => format!("{number:e}"),
                    1 => format!("{number:.16E}"),
                    2 => format!("{number:.40e}"),
                    _ => format!("{number:?}"),
                }
            }
            Self::Text(text) => any_string(text, random),
            Self::List(elements) => {
                let elements: Vec<_> = elements.iter().map(|element| element.any_json(random)).collect();
                format!("[{}{}]", elements.join(","), space(random))
            }
            Self::Map(members) => {
                let member = |(name, value): &(String, Self)| {
                    format!("{}{}:{}", any_string(name, random), space(random), value.any_json(random))
                };
                let members: Vec<_> = members.iter().map(member).collect();
                format!("{{{}{}}}", space(random), members.join(","))
            }
            Self::Opaque(item) => {
                return Self::Map(vec![("$cbor".to_owned(), Self::Text(STANDARD.encode(item)))]).any_json(random);
            }
        };
        format!("{}{text}{}", space(random), space(random))
    }

    /// Reads a text with `serde_json`, and its numbers exactly.
    pub fn from_json(text: &str) -> Self {
        let text = serde_json::from_str::<&RawValue>(text).unwrap_or_else(|error| panic!("{error}: {text}")).get();
        match text.as_bytes()[0] {
            b'n' => Self::Null,
            b't' | b'f' => Self::Boolean(text == "true"),
            b'"' => Self::Text(serde_json::from_str(text).expect("a string")),
            b'[' => {
                let elements: Vec<&RawValue> = serde_json::from_str(text).expect("an array");
                Self::List(elements.iter().map(|element| Self::from_json(element.get())).collect())
            }
            b'{' => {
                let members = serde_json::Deserializer::from_str(text).deserialize_map(Members).expect("an object");
                match &members[..] {
                    [(name, Self::Text(text))] if name == "$cbor" => {
                        STANDARD.decode(text).map_or(Self::Map(members), Self::Opaque)
                    }
                    _ => Self::Map(members),
                }
            }
            _ if text.contains(['.', 'e', 'E']) => Self::Double(text.parse::<f64>().expect("a number").to_bits()),
            _ => Self::Integer(text.to_owned()),
        }
    }

    /// The first member of a map that has this name.
    pub fn member(&self, name: &str) -> &Self {
        let Self::Map(members) = self else { panic!("no map: {self:?}") };
        members.iter().find(|member| member.0 == name).map_or_else(|| panic!("no {name}: {self:?}"), |member| &member.1)
    }

    /// The elements of a list.
    pub fn elements(&self) -> &[Self] {
        let Self::List(elements) = self else { panic!("no list: {self:?}") };
        elements
    }
}

/// Collects the members of an object in their order.
struct Members;

impl<'a> Visitor<'a> for Members {
    type Value = Vec<(String, Value)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        let mut members = Vec::new();
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            members.push((name, Value::from_json(value.get())));
        }
        Ok(members)
    }
}

fn random_double(random: &mut Random) -> f64 {
    let number = match random.below(5) {
        0 => random.pick(DOUBLES),
        // Those that fit into 16 and into 32 bits.
        1 => f64::from(random.below(2048_u32)) * f64::from(1 << random.below(30_u32)) / f64::from(1 << 24),
        2 => f32::from_bits(random.next_u64() as u32).into(),
        // What a sensor measures.
        3 => (random.next_u64() >> 11) as f64 / (1_u64 << 53) as f64 * 1000.0,
        _ => f64::from_bits(random.next_u64()),
    };
    if number.is_finite() { number } else { 0.5 }
}

fn random_text(random: &mut Random) -> String {
    let length = if random.one_in(20) { 300 } else { 6 };
    (0..random.below(length)).map(|_| random.pick(CHARACTERS)).collect()
}

fn any_string(text: &str, random: &mut Random) -> String {
    let mut out = String::from('"');
    for character in text.chars() {
        match character {
            _ if random.one_in(8) || character < ' ' && character != '\n' => {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    write!(out, "\\u{unit:04X}").expect("a string takes everything");
                }
            }
            '"' | '\\' | '/' => out.extend(['\\', character]),
            '\n' => out.push_str("\\n"),
            _ => out.push(character),
        }
    }
    out + "\""
}

/// Without random numbers, it always takes the plainest way.
struct CborWriter<'r> {
    random: Option<&'r mut Random>,
    out: Vec<u8>,
}

impl CborWriter<'_> {
    fn strays(&mut self) -> bool {
        self.random.as_mut().is_some_and(|random| random.one_in(3))
    }

    fn head(&mut self, major: u8, argument: u64) {
        let mut size = [23, 0xff, 0xffff, 0xffff_ffff].iter().filter(|most| argument > **most).count();
        while size < 4 && self.strays() {
            size += 1;
        }
        self.out.push(major << 5 | if size == 0 { argument as u8 } else { 23 + size as u8 });
        self.out.extend_from_slice(&argument.to_be_bytes()[8 - [0, 1, 2, 4, 8][size]..]);
    }

    /// Writes an item with a length, or else with an end.
    fn sized(&mut self, major: u8, length: usize, content: impl FnOnce(&mut Self, bool)) {
        let is_indefinite = self.strays();
        if is_indefinite {
            self.out.push(major << 5 | 31);
        } else {
            self.head(major, length as u64);
        }
        content(self, is_indefinite);
        self.out.extend(is_indefinite.then_some(0xff));
    }

    fn string(&mut self, major: u8, bytes: &[u8], middle: usize) {
        self.sized(major, bytes.len(), |writer, is_indefinite| {
            for chunk in [&bytes[..middle], &bytes[middle..]] {
                if is_indefinite {
                    writer.head(major, chunk.len() as u64);
                }
                writer.out.extend_from_slice(chunk);
            }
        });
    }

    fn value(&mut self, value: &Value) {
        if self.strays() && self.strays() {
            self.head(6, 55_799);
        }
        match value {
            Value::Null => self.out.push(0xf6),
            Value::Boolean(value) => self.out.push(0xf4 + u8::from(*value)),
            Value::Integer(digits) => self.integer(digits),
            Value::Double(bits) => self.double(f64::from_bits(*bits)),
            Value::Text(text) => self.string(3, text.as_bytes(), text.floor_char_boundary(text.len() / 2)),
            Value::List(elements) => {
                self.sized(4, elements.len(), |writer, _| elements.iter().for_each(|element| writer.value(element)));
            }
            Value::Map(members) => self.sized(5, members.len(), |writer, _| {
                for (name, value) in members {
                    writer.value(&Value::Text(name.clone()));
                    writer.value(value);
                }
            }),
            Value::Opaque(item) => self.out.extend_from_slice(item),
        }
    }

    fn integer(&mut self, digits: &str) {
        let is_negative = digits.starts_with('-');
        // Big-endian, by long multiplication.
        let mut bytes = vec![0_u8; digits.len() / 2 + 2];
        for digit in digits.bytes().skip(is_negative.into()) {
            let mut carry = u32::from(digit - b'0');
            for byte in bytes.iter_mut().rev() {
                carry += u32::from(*byte) * 10;
                (*byte, carry) = (carry as u8, carry >> 8);
            }
        }
        let mut borrows = is_negative;
        for byte in bytes.iter_mut().rev() {
            (*byte, borrows) = byte.overflowing_sub(borrows.into());
        }
        let significant = &bytes[bytes.iter().take_while(|byte| **byte == 0).count()..];
        if significant.len() <= 8 && !self.strays() {
            return self.head(is_negative.into(), significant.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)));
        }
        self.head(6, 2 + u64::from(is_negative));
        let argument = if self.strays() { &bytes } else { significant };
        self.string(2, argument, argument.len() / 2);
    }

    fn double(&mut self, number: f64) {
        let may_be_narrow = self.random.is_some() && !self.strays();
        if let Some(bits) = half_bits(number).filter(|_| may_be_narrow && !self.strays()) {
            self.out.push(0xf9);
            self.out.extend(bits.to_be_bytes());
        } else if may_be_narrow && f64::from(number as f32) == number {
            self.out.push(0xfa);
            self.out.extend((number as f32).to_be_bytes());
        } else {
            self.out.push(0xfb);
            self.out.extend(number.to_be_bytes());
        }
    }
}

/// The number as a float of 16 bits, if it is one.
fn half_bits(number: f64) -> Option<u16> {
    let bits = number.abs().to_bits();
    let magnitude = match (bits >> 52).cast_signed() - 1023 {
        exponent @ -14..=15 if bits.trailing_zeros() >= 42 => {
            ((exponent + 15) << 10) as u16 | (bits >> 42 & 1023) as u16
        }
        ..-14 => Some(number.abs() * 16_777_216.0).filter(|steps| steps.fract() == 0.0)? as u16,
        _ => return None,
    };
    Some(magnitude | u16::from(number.is_sign_negative()) << 15)
}
