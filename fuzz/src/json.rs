//! The JSON validator. serde_json is the oracle.

use std::collections::BTreeMap;

use queen_wire::json::{simd, validate};
use serde::de::IgnoredAny;

/// Deeper than any input can be: serde_json has no depth limit here, since it skips the values.
const DEPTH_MAX: u32 = u32::MAX;

/// Asserts that the validator accepts exactly what serde_json accepts.
///
/// serde_json skips the value instead of building it. Building would refuse unpaired surrogates and numbers beyond a
/// double, which are valid JSON texts. Skipping does not check UTF-8, so the standard library does.
pub fn json(data: &[u8]) {
    let expected = std::str::from_utf8(data).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok());
    let verdict = validate(data, DEPTH_MAX);
    assert_eq!(verdict.is_ok(), expected, "{verdict:?}: {:?}", String::from_utf8_lossy(data));
    if let Some(members) = simd::read::<BTreeMap<String, IgnoredAny>>(data).filter(|_| expected) {
        assert_eq!(Some(members), serde_json::from_slice(data).ok(), "simd-json has found other members");
    }
    if let Err(error) = verdict {
        assert!(error.offset <= data.len(), "the error's offset is outside the text");
    }
}
