//! Recognizes unknown members that were meant as conditions of a write.
//!
//! Other unknown members are ignored. These are refused, because the write would happen although its client wanted it
//! only under a condition.

use crate::{body::BodyError, json::RawString};

/// The longest name that is compared, in bytes.
const NAME_BYTES_MAX: usize = 32;

/// A member that has a condition, and the other names that people give it. These are in lower case, without `_` and `-`.
pub(super) struct Condition {
    member: &'static str,
    /// How many letters may be missing, added, wrong or swapped in the member's name.
    typos_max: usize,
    /// Other names.
    aliases: &'static [&'static str],
    /// How other names begin.
    stems: &'static [&'static str],
}

const EXPECT: Condition = Condition {
    member: "expect",
    typos_max: 2,
    aliases: &[
        "cas", "etag", "nx", "xx", "rev", "revision", "match", "when", "unless", "absent", "exists", "once", "options",
    ],
    stems: &[
        "expect",
        "if",
        "only",
        "version",
        "prevversion",
        "previousversion",
        "oldversion",
        "condition",
        "precond",
        "putif",
        "setif",
        "setnx",
        "overwrite",
        "nooverwrite",
        "createonly",
        "insertonly",
        "updateonly",
        "compare",
    ],
};
const REQUIRED: Condition = Condition { member: "required", typos_max: 2, aliases: &[], stems: &["requir", "must"] };

/// The conditions of every write of a key. Bounds belong to a counter only, so only their own names count.
pub(super) const OF_WRITE: &[Condition] = &[
    EXPECT,
    REQUIRED,
    Condition { member: "min", typos_max: 0, aliases: &[], stems: &[] },
    Condition { member: "max", typos_max: 0, aliases: &[], stems: &[] },
];

/// The further names for the bounds of a counter.
pub(super) const OF_COUNTER: &[Condition] = &[
    Condition { member: "min", typos_max: 1, aliases: &["floor"], stems: &["min", "lower", "atleast"] },
    Condition { member: "max", typos_max: 1, aliases: &["cap"], stems: &["max", "upper", "atmost", "ceil"] },
];

/// The conditions of a transaction.
pub(super) const OF_TRANSACTION: &[Condition] = &[
    Condition {
        member: "requiredLeases",
        typos_max: 2,
        aliases: &["leases"],
        stems: &["requiredlease", "requirelease"],
    },
    Condition { member: "kv", typos_max: 0, aliases: &["kvs", "kvops", "kvoperations", "keys", "once"], stems: &[] },
];

/// An unknown member, and the one that it stands for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Misnamed<'a> {
    name: &'a str,
    meant: &'static str,
}

impl<'a> Misnamed<'a> {
    /// Compares the name of an unknown member with these conditions.
    pub(super) fn find(name: RawString<'a>, conditions: &[Condition]) -> Option<Self> {
        let name = Some(name.as_sent()).filter(|name| name.len() <= NAME_BYTES_MAX)?;
        let plain: String = name.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase()).collect();
        let is_meant = |condition: &&Condition| {
            let is_typo = is_within(plain.as_bytes(), condition.member.as_bytes(), condition.typos_max);
            is_typo
                || condition.aliases.contains(&&*plain)
                || condition.stems.iter().any(|stem| plain.starts_with(stem))
        };
        conditions.iter().find(is_meant).map(|condition| Self { name, meant: condition.member })
    }
}

/// Whether at most this many typos turn one name into the other. It gives up after that many, and allocates nothing.
fn is_within(one: &[u8], other: &[u8], typos: usize) -> bool {
    match (one, other) {
        ([], rest) | (rest, []) => rest.len() <= typos,
        ([a, one_rest @ ..], [b, other_rest @ ..]) if a.eq_ignore_ascii_case(b) => {
            is_within(one_rest, other_rest, typos)
        }
        _ if typos == 0 => false,
        ([a, b, one_rest @ ..], [c, d, other_rest @ ..])
            if (a, b) == (d, c) && is_within(one_rest, other_rest, typos - 1) =>
        {
            true
        }
        ([_, one_rest @ ..], [_, other_rest @ ..]) => [(one_rest, other), (one, other_rest), (one_rest, other_rest)]
            .into_iter()
            .any(|(one, other)| is_within(one, other, typos - 1)),
    }
}

impl From<Misnamed<'_>> for BodyError {
    fn from(Misnamed { name, meant }: Misnamed<'_>) -> Self {
        Self::UnknownCondition { name: name.to_owned(), meant }
    }
}

/// Limits how many unknown members of one object are compared, so that a long body costs no more than reading it.
#[derive(Default)]
pub(super) struct Comparisons(usize);

impl Comparisons {
    const MAX: usize = 256;

    /// Counts an unknown member. Returns whether it may be compared.
    pub(super) fn take(&mut self) -> bool {
        self.0 += 1;
        self.0 <= Self::MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stands_for_a_condition_with_up_to_two_typos() {
        for (name, meant) in [
            ("EXPECT", Some("expect")),
            ("xpect", Some("expect")),
            ("epxcet", Some("expect")),
            ("except", Some("expect")),
            ("reqiered", Some("required")),
            ("if-none-match", Some("expect")),
            ("putIfAbsent", Some("expect")),
            ("overwrite", Some("expect")),
            ("createOnly", Some("expect")),
            ("options", Some("expect")),
            ("expires", None),
            ("requestId", None),
            ("maxAge", None),
            ("", None),
        ] {
            let quoted = format!("\"{name}\"");
            let found = Misnamed::find(RawString::of(&quoted).expect("a string"), OF_WRITE);
            assert_eq!(found.map(|found| found.meant), meant, "{name}");
        }
    }
}
