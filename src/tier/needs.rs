//! What `queen backup` and `queen restore` say about the objects that a backup needs, and does not have itself.

use queen_operator::output::{Progress, bytes, counted};
use queen_store::NeededObjects;
use serde_json::{Value, json};

use super::{config, findings::named};
use crate::{backup::Failure, settings::Settings};

/// What to do with a restored store that has a bucket.
pub const AFTER_RESTORE: &str = "run `queen tier check`, then `queen tier adopt`. Until then a broker reads from the \
                                 bucket, and moves and deletes nothing";

/// The objects that a backup needs, and what is known about them.
#[derive(Debug)]
pub struct Needs {
    objects: NeededObjects,
    look: Look,
}

#[derive(Debug)]
enum Look {
    /// The backup has just been made.
    NotNeeded,
    /// The settings name no bucket.
    NotPossible,
    /// The bucket of the settings was listed.
    Done { location: String, missing: Vec<String> },
}

impl Needs {
    /// Those of a new backup.
    pub fn new(objects: NeededObjects) -> Self {
        Self { objects, look: Look::NotNeeded }
    }

    /// Looks for them in the bucket, if the settings name one.
    pub fn look_for(objects: NeededObjects, settings: &Settings) -> Result<Self, Failure> {
        let Some(tier) = config(settings)? else { return Ok(Self { objects, look: Look::NotPossible }) };
        let _progress = Progress::waiting("listing the bucket");
        let missing = objects.missing_in(&*tier.bucket).map_err(|error| {
            Failure::failed(format!(
                "cannot find out whether the bucket has the objects that the backup needs: {error}; try again, or unset \
                 QUEEN_TIER_URL to go on without knowing"
            ))
        })?;
        Ok(Self { objects, look: Look::Done { location: tier.bucket.location().to_owned(), missing } })
    }

    /// What is wrong with the backup, to be read after its name.
    pub fn damage(&self) -> Option<String> {
        let Look::Done { location, missing } = &self.look else { return None };
        (!missing.is_empty())
            .then(|| format!("needs objects that are missing or damaged in {location} ({})", missing.len()))
    }

    /// For people.
    pub fn rows(&self) -> Vec<(&'static str, String)> {
        let (size, count) = (bytes(self.objects.bytes()), counted(self.objects.count(), "object"));
        let location = self.objects.location().unwrap_or("the bucket of QUEEN_TIER_URL");
        let mut rows = vec![
            ("bucket", format!("{size} in {count} at {location}, which the backup needs and does not have")),
            (
                "whole for",
                "QUEEN_TIER_DELETE_AFTER_S from when it was made; then its objects may be deleted".to_owned(),
            ),
        ];
        rows.extend(match &self.look {
            Look::NotNeeded => None,
            Look::NotPossible => Some(("missing objects", "not known, because QUEEN_TIER_URL is not set".to_owned())),
            Look::Done { missing, .. } => Some(("missing objects", named(missing))),
        });
        rows
    }

    /// For programs. `missing` is null unless the bucket was listed.
    pub fn json(&self) -> Value {
        let missing = if let Look::Done { missing, .. } = &self.look { Some(missing) } else { None };
        json!({
            "location": self.objects.location(),
            "objects": self.objects.count(),
            "bytes": self.objects.bytes(),
            "missing": missing,
        })
    }
}
