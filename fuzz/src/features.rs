//! The body that turns features of the store on or off. serde_json is the oracle for the names of one that is accepted.

use queen_wire::body::{FeatureChange, parse_features};
use serde::Deserialize;

use crate::push::DEPTH_MAX;

#[derive(Deserialize)]
struct Body {
    enable: Option<Vec<String>>,
    disable: Option<Vec<String>>,
}

/// If the parser accepts a body, it is JSON, and serde_json reads the same names unless it refuses a repeated member.
pub fn features_body(data: &[u8]) {
    let Ok(change) = parse_features(data, DEPTH_MAX) else { return };
    let json = data.strip_prefix(b"\xef\xbb\xbf").unwrap_or(data);
    assert!(queen_wire::json::validate(json, DEPTH_MAX + 2).is_ok());
    match serde_json::from_slice::<Body>(json) {
        Ok(theirs) => match (change, theirs.enable, theirs.disable) {
            (FeatureChange::Enable(ours), Some(names), None) | (FeatureChange::Disable(ours), None, Some(names)) => {
                assert_eq!(ours, names);
            }
            different => panic!("{different:?}"),
        },
        Err(error) => assert!(json.iter().filter(|&&byte| byte == b':').count() > 1, "{error}"),
    }
}
