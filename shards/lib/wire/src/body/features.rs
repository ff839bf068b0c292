//! The body that turns features of the store on or off.

use std::borrow::Cow;

use super::fields::{self, Member, required};
use super::{BodyError, Context};
use crate::json::{JsonError, Scanner};

const ENABLE: &str = "enable";
const DISABLE: &str = "disable";
const EXPECTED: &str = "an array with the names of features";

/// The most names in one request.
const NAMES_MAX: usize = 32;

/// The names of features in a request.
#[derive(Debug, PartialEq, Eq)]
pub enum FeatureChange<'a> {
    /// Those to turn on.
    Enable(Vec<Cow<'a, str>>),
    /// Those to turn off.
    Disable(Vec<Cow<'a, str>>),
}

/// Reads `{"enable": ["name", …]}` or `{"disable": ["name", …]}`. Other members are refused, and so are both at once: a
/// client must not believe that it has changed something.
///
/// # Errors
/// [`BodyError`].
pub fn parse_features(body: &[u8], context: impl Context) -> Result<FeatureChange<'_>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut enable, mut disable, mut unknown) = (Ok(None), Ok(None), Ok(()));
        scanner.members(|scanner, key| {
            if key.is(ENABLE) {
                enable = names(scanner, ENABLE, depth_max)?;
            } else if key.is(DISABLE) {
                disable = names(scanner, DISABLE, depth_max)?;
            } else {
                let name = crate::name::excerpt(key.as_sent());
                unknown = Err(BodyError::UnknownOption { name, known: "enable and disable" });
                scanner.value(depth_max)?;
            }
            Ok(())
        })?;
        Ok(unknown.and_then(|()| match (enable?, disable?) {
            (Some(_), Some(_)) => Err(BodyError::wrong(DISABLE, "sent without `enable`")),
            (None, Some(names)) => Ok(FeatureChange::Disable(names)),
            (names, None) => required(Ok(names), ENABLE, EXPECTED).map(FeatureChange::Enable),
        }))
    })
}

fn names<'a>(
    scanner: &mut Scanner<'a>,
    field: &'static str,
    depth_max: u32,
) -> Result<Member<Vec<Cow<'a, str>>>, JsonError> {
    let wrong = || BodyError::wrong(field, EXPECTED);
    if scanner.peek() != Some(b'[') {
        return fields::null_or(scanner, depth_max, wrong);
    }
    let (mut names, mut fault) = (Vec::new(), None);
    scanner.elements(|scanner| {
        match fields::name(scanner, field, depth_max)? {
            Ok(Some(_)) if names.len() == NAMES_MAX => fault = Some(BodyError::TooMany { field, max: NAMES_MAX }),
            Ok(Some(name)) => names.push(name),
            Ok(None) | Err(_) => fault = Some(wrong()),
        }
        Ok(())
    })?;
    Ok(fault.map_or(Ok(Some(names)), Err))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_short_list_of_names_is_accepted() {
        let names = || vec!["a".into(), "b".into()];
        assert_eq!(parse_features(br#"{"enable":["a","\u0062"]}"#, 8).unwrap(), FeatureChange::Enable(names()));
        assert_eq!(parse_features(br#"{"disable":["a","b"]}"#, 8).unwrap(), FeatureChange::Disable(names()));
        let long = format!(r#"{{"enable":[{}"a"]}}"#, r#""a","#.repeat(NAMES_MAX));
        for body in ["{}", r#"{"enable":"a"}"#, r#"{"enable":[1,"a"]}"#, r#"{"enable":[],"disable":["a"]}"#, &long] {
            assert!(parse_features(body.as_bytes(), 8).is_err(), "{body}");
        }
    }
}
