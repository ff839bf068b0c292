//! Compares the validator with serde_json. Both reach the same verdict on generated texts, apart from two differences
//! that arise because serde_json builds values.

use queen_testing::{Random, seeds};
use queen_wire::json::validate;
use serde::de::IgnoredAny;
use serde_json::Value;

const SCALARS: &[&str] = &[
    "null",
    "true",
    "false",
    "0",
    "-0",
    "10",
    "-1.50",
    "1e9",
    "1E-9",
    "0.1e+1",
    "1e999",
    r#""""#,
    r#""é\u00e9\\""#,
    r#""\ud83d\ude00""#,
    r#""\ud800""#,
    r#""a string of more than thirty-two bytes, so that blocks count""#,
];
const SPACES: &[&str] = &["", "", "", " ", "\n\t\r "];

/// Bytes that break most texts wherever they are inserted.
const BREAKERS: &[u8] = b"{}[],:\"\\0-+.eE x\x00\x1f\x7f\x80\xff";

fn value(random: &mut Random, levels: usize, out: &mut String) {
    *out += SPACES[random.below(SPACES.len())];
    match if levels == 0 { 0 } else { random.below(4) } {
        0 | 1 => *out += SCALARS[random.below(SCALARS.len())],
        kind => {
            *out += if kind == 2 { "[" } else { "{" };
            for index in 0..random.below(4) {
                *out += if index == 0 { "" } else { "," };
                if kind == 3 {
                    *out += "\"k\\n\"";
                    *out += SPACES[random.below(SPACES.len())];
                    *out += ":";
                }
                value(random, levels - 1, out);
            }
            *out += SPACES[random.below(SPACES.len())];
            *out += if kind == 2 { "]" } else { "}" };
        }
    }
    *out += SPACES[random.below(SPACES.len())];
}

/// Whether serde_json accepts a text. It skips the value, so that it builds nothing.
fn serde_accepts(text: &[u8]) -> bool {
    std::str::from_utf8(text).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok())
}

#[test]
fn valid_texts_pass_and_broken_ones_get_the_verdict_of_serde_json() {
    let (mut cases, mut refused) = (0, 0);
    for seed in seeds(10_000) {
        cases += 1;
        let mut random = Random::new(seed);
        let mut text = String::new();
        value(&mut random, 6, &mut text);
        assert_eq!(validate(text.as_bytes(), 6), Ok(()), "seed {seed}: {text}");
        assert!(serde_accepts(text.as_bytes()), "seed {seed}: {text}");

        let mut broken = text.into_bytes();
        let at = random.below(broken.len());
        match random.below(4) {
            0 => broken.truncate(at),
            1 => drop(broken.remove(at)),
            2 => broken.insert(at, BREAKERS[random.below(BREAKERS.len())]),
            _ => broken[at] ^= 1 << random.below(8),
        }
        let expected = serde_accepts(&broken);
        refused += u64::from(!expected);
        let verdict = validate(&broken, u32::MAX);
        assert_eq!(verdict.is_ok(), expected, "seed {seed}, {verdict:?}: {}", String::from_utf8_lossy(&broken));
    }
    assert!(refused > cases / 3, "only {refused} of {cases} were broken");
}

#[test]
fn values_that_serde_json_cannot_build_are_valid_json() {
    // No double can hold the number, and no string can hold half of a surrogate pair. The texts are still valid.
    for text in ["1e999", "-1e999", r#""\ud800""#, r#""\udc00\ud800""#] {
        assert!(serde_json::from_str::<Value>(text).is_err(), "{text}");
        assert_eq!(validate(text.as_bytes(), 1), Ok(()), "{text}");
    }
}
