//! The body that turns features of the store on.

use std::borrow::Cow;

use super::fields::{self, Member, required};
use super::{BodyError, Context};
use crate::json::{JsonError, Scanner};

const FIELD: &str = "enable";
const EXPECTED: &str = "an array with the names of features";

/// The most names in one request.
const NAMES_MAX: usize = 32;

/// Reads `{"enable": ["name", …]}`. Other members are refused: a client must not believe that it has turned something off.
///
/// # Errors
/// [`BodyError`].
pub fn parse_features(body: &[u8], context: impl Context) -> Result<Vec<Cow<'_, str>>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut enable, mut unknown) = (Ok(None), Ok(()));
        scanner.members(|scanner, key| {
            if key.is(FIELD) {
                enable = names(scanner, depth_max)?;
            } else {
                let known = "enable and no other, since a feature cannot be turned off";
                unknown = Err(BodyError::UnknownOption { name: crate::name::excerpt(key.as_sent()), known });
                scanner.value(depth_max)?;
            }
            Ok(())
        })?;
        Ok(unknown.and_then(|()| required(enable, FIELD, EXPECTED)))
    })
}

fn names<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Member<Vec<Cow<'a, str>>>, JsonError> {
    let wrong = || BodyError::Wrong { field: FIELD.into(), expected: EXPECTED };
    if scanner.peek() != Some(b'[') {
        return fields::null_or(scanner, depth_max, wrong);
    }
    let (mut names, mut fault) = (Vec::new(), None);
    scanner.elements(|scanner| {
        match fields::name(scanner, FIELD, depth_max)? {
            Ok(Some(_)) if names.len() == NAMES_MAX => {
                fault = Some(BodyError::TooMany { field: FIELD, max: NAMES_MAX })
            }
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
    fn only_a_short_list_of_names_to_enable_is_accepted() {
        assert_eq!(parse_features(br#"{"enable":["a","\u0062"]}"#, 8).unwrap(), ["a", "b"]);
        let long = format!(r#"{{"enable":[{}"a"]}}"#, r#""a","#.repeat(NAMES_MAX));
        for body in ["{}", r#"{"enable":"a"}"#, r#"{"enable":[1,"a"]}"#, r#"{"enable":[],"disable":["a"]}"#, &long] {
            assert!(parse_features(body.as_bytes(), 8).is_err(), "{body}");
        }
    }
}
