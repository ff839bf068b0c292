//! The words in which answers are described: the types of JSON values, and the members of objects.

/// The type of a value in an answer.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    /// Any JSON value.
    Any,
    /// Always `null`.
    Null,
    Boolean,
    /// Always this boolean.
    Is(bool),
    /// A whole number from 0 on.
    Count,
    /// A whole number that may be negative.
    Integer,
    /// A number that may have a fraction.
    Number,
    Text,
    /// A time as in RFC 3339.
    Time,
    Uuid,
    /// One of these words.
    Word(&'static [&'static str]),
    /// An object without a name, which only one member has.
    Object(&'static [Entry]),
    /// An object with a name.
    Named(Shape),
    /// An array.
    List(&'static Kind),
    /// An object with any names, whose values all have this type.
    Map(&'static Kind),
    OrNull(&'static Kind),
    /// One of several forms.
    Either(&'static [Kind]),
}

/// An object that is a component in OpenAPI, and so a type in a generated client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shape {
    /// Clients are written against it, so it stays.
    pub(crate) name: &'static str,
    pub(crate) meaning: &'static str,
    pub(crate) entries: &'static [Entry],
}

/// A line in the description of an object.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Entry {
    One(Member),
    /// Members that several objects have.
    AllOf(&'static [Entry]),
}

/// A member of an object.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Member {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) is_always_there: bool,
    /// With the unit of a number, unless the name has it, and with the cases in which it is missing or null.
    pub(crate) meaning: &'static str,
}

pub(super) const fn shape(name: &'static str, meaning: &'static str, entries: &'static [Entry]) -> Kind {
    Kind::Named(Shape { name, meaning, entries })
}

/// A member that every such object has.
pub(super) const fn always(name: &'static str, kind: Kind, meaning: &'static str) -> Entry {
    Entry::One(Member { name, kind, is_always_there: true, meaning })
}

/// A member that may be missing.
pub(super) const fn maybe(name: &'static str, kind: Kind, meaning: &'static str) -> Entry {
    Entry::One(Member { name, kind, is_always_there: false, meaning })
}

/// A number that the published clients expect, and for which this broker has nothing to count.
pub(super) const fn zero(name: &'static str) -> Entry {
    always(name, Kind::Count, "Always 0.")
}

/// The same for a member without a value.
pub(super) const fn null(name: &'static str) -> Entry {
    always(name, Kind::Null, "Always null.")
}

/// The same for an array.
pub(super) const fn empty(name: &'static str) -> Entry {
    always(name, Kind::List(&Kind::Any), "Always empty.")
}

/// The members of an object, in order.
pub(crate) fn members(entries: &'static [Entry]) -> Vec<&'static Member> {
    let mut all = Vec::with_capacity(entries.len());
    for entry in entries {
        match entry {
            Entry::One(member) => all.push(member),
            Entry::AllOf(shared) => all.append(&mut members(shared)),
        }
    }
    all
}
