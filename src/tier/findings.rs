//! What `queen tier check` has found, and what to do about it.

use queen_operator::output::{bytes, counted, duration};
use queen_store::{CheckOptions, CheckReport, Ownership, TierConfig};
use serde_json::{Value, json};

/// How many objects of a list are named for people. JSON has all.
const NAMES_MAX: usize = 5;

/// A check that has ended.
pub(super) struct Findings<'a> {
    pub(super) report: CheckReport,
    pub(super) options: CheckOptions,
    pub(super) tier: &'a TierConfig,
}

/// An owner, for programs and for people.
pub(super) fn owner(ownership: Ownership) -> (&'static str, &'static str) {
    match ownership {
        Ownership::Own => ("own", "this store"),
        Ownership::Unclaimed => ("unclaimed", "nobody"),
        Ownership::Copy => ("copy", "another copy of this store"),
        Ownership::Foreign => ("foreign", "another cluster"),
    }
}

/// The number of these objects, and the first of their names.
pub(super) fn named(names: &[String]) -> String {
    match names.len() {
        0 => "none".to_owned(),
        count @ ..=NAMES_MAX => format!("{count}: {}", names.join(", ")),
        count => format!("{count}: {}, and more that `-o json` lists", names[..NAMES_MAX].join(", ")),
    }
}

impl Findings<'_> {
    pub(super) fn rows(&self) -> Vec<(&'static str, String)> {
        let report = &self.report;
        let compared = if self.options.reads { "names, sizes and checksums" } else { "names and sizes" };
        let mut rows = vec![
            ("bucket", self.tier.bucket.location().to_owned()),
            ("owner", owner(report.ownership).1.to_owned()),
            ("in use", format!("{} in {}", bytes(report.bytes), counted(report.objects, "object"))),
            ("pending", format!("{} being uploaded or waiting for deletion", report.pending)),
            ("compared", compared.to_owned()),
            ("missing", named(&report.missing)),
            ("damaged", named(&report.damaged)),
            ("unreadable", named(&report.unreadable)),
            ("orphans", named(&report.orphans)),
        ];
        rows.extend(self.options.removes_orphans.then(|| ("removed", counted(report.removed, "orphan"))));
        rows
    }

    pub(super) fn json(&self) -> Value {
        let CheckReport {
            ownership,
            objects,
            bytes,
            pending,
            missing,
            damaged,
            unreadable,
            orphans,
            orphan_bytes,
            removed,
            ..
        } = &self.report;
        json!({
            "location": self.tier.bucket.location(),
            "ownership": owner(*ownership).0,
            "objects": objects,
            "bytes": bytes,
            "pending": pending,
            "missing": missing,
            "damaged": damaged,
            "unreadable": unreadable,
            "orphans": orphans,
            "orphanBytes": orphan_bytes,
            "removed": removed,
        })
    }

    /// All that is wrong, each with its remedy.
    pub(super) fn faults(&self) -> Vec<String> {
        let ownership = self.ownership_fault().map(str::to_owned);
        // What another cluster's bucket has or lacks says nothing about this store.
        if self.report.ownership == Ownership::Foreign {
            return ownership.into_iter().collect();
        }
        [self.loss(), self.unreadable(), ownership, self.orphans()].into_iter().flatten().collect()
    }

    fn ownership_fault(&self) -> Option<&'static str> {
        match self.report.ownership {
            Ownership::Own => None,
            // The first broker that moves anything claims it.
            Ownership::Unclaimed if self.report.objects == 0 => None,
            Ownership::Unclaimed => Some(
                "the bucket has no owner.json, so nothing moves: if QUEEN_TIER_URL is right and nothing is missing, run \
                 `queen tier adopt`",
            ),
            Ownership::Copy => Some(
                "the bucket belongs to another copy of this store, as it does after a restore: if that one is gone for \
                 good, run `queen tier adopt`; otherwise run this one with QUEEN_TIER_MODE=hold",
            ),
            Ownership::Foreign => {
                Some("the bucket belongs to another cluster: give each cluster a prefix of its own in QUEEN_TIER_URL")
            }
        }
    }

    fn loss(&self) -> Option<String> {
        let lost = (self.report.missing.len() + self.report.damaged.len()) as u64;
        (lost > 0).then(|| {
            format!(
                "the messages in {} cannot be read: check QUEEN_TIER_URL, and put back what is missing or damaged from \
                 the bucket's versions or its replica",
                counted(lost, "object")
            )
        })
    }

    fn unreadable(&self) -> Option<String> {
        let (count, why) =
            (counted(self.report.unreadable.len() as u64, "object"), self.report.why_unreadable.as_ref()?);
        Some(format!(
            "the bucket does not give {count} that it has, such as {}: {why}",
            self.report.unreadable.first()?
        ))
    }

    fn orphans(&self) -> Option<String> {
        let CheckReport { ownership, orphans, orphan_bytes, .. } = &self.report;
        let remedy = match (ownership, self.options.removes_orphans) {
            (Ownership::Own, true) => format!(
                "what is younger than QUEEN_TIER_ORPHAN_AFTER_S ({}) is kept, so run this again later",
                duration(self.tier.orphan_after)
            ),
            (Ownership::Own, false) => {
                "once you need no newer backup or copy of this store, run `queen tier check --remove-orphans`"
                    .to_owned()
            }
            _ => "only the bucket's owner can remove orphans".to_owned(),
        };
        let count = counted(orphans.len() as u64, "object");
        (!orphans.is_empty()).then(|| format!("the index does not know {count} ({}): {remedy}", bytes(*orphan_bytes)))
    }
}
