//! What the routes answer, member by member, with a file for each family of routes. The reference is made from it.
//!
//! The handlers do not use these tables. `tests/python/api/test_openapi_answers.py` holds the two together: it fails for a
//! member that is sent and not described, and for one that is described and never sent.
//!
//! Handlers write JSON straight into the response buffer, so there are no types to derive the schemas from.

pub(crate) mod access;
pub(crate) mod consuming;
pub(crate) mod ephemeral;
pub(crate) mod errors;
pub(crate) mod groups;
pub(crate) mod holders;
pub(crate) mod keys;
pub(crate) mod live;
pub(crate) mod locks;
pub(crate) mod messages;
pub(crate) mod node;
mod parts;
pub(crate) mod queues;
pub(crate) mod render;
pub(crate) mod shape;
pub(crate) mod status;
pub(crate) mod streams;
pub(crate) mod system;
pub(crate) mod timers;
pub(crate) mod topics;

use std::collections::BTreeMap;

use self::shape::{Kind, Shape, members};

/// The body of a successful answer.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Body {
    Json(&'static Kind),
    /// Text in one of these media types.
    Text(&'static [&'static str]),
}

/// The named objects in these answers, by name.
fn shapes(answers: impl Iterator<Item = &'static Kind>) -> BTreeMap<&'static str, Shape> {
    let mut shapes = BTreeMap::new();
    answers.for_each(|kind| collect(kind, &mut shapes));
    shapes
}

fn collect(kind: &Kind, shapes: &mut BTreeMap<&'static str, Shape>) {
    match *kind {
        Kind::Named(shape) => match shapes.insert(shape.name, shape) {
            Some(known) => debug_assert_eq!(known.meaning, shape.meaning, "two objects are named {}", shape.name),
            None => collect(&Kind::Object(shape.entries), shapes),
        },
        Kind::Object(entries) => members(entries).iter().for_each(|member| collect(&member.kind, shapes)),
        Kind::List(inner) | Kind::Map(inner) | Kind::OrNull(inner) => collect(inner, shapes),
        Kind::Either(forms) => forms.iter().for_each(|form| collect(form, shapes)),
        _ => {}
    }
}
