//! Reads batches of places, and merges the places of each queue into one.
//!
//! A further place of the same queue costs no allocation, and the number of items that are read is limited. A frame of
//! 16 MiB can hold a million of them, and the core that reads it has other connections to serve.

use std::{
    borrow::Cow,
    collections::{HashMap, hash_map::Entry},
    fmt,
};

use queen_ids::TenantId;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor},
};

use super::{Candidate, MessageError, NAME_BYTES_MAX, PLACES_PER_FRAME, PartitionHint};

/// The maximum number of items that are read from one batch: ten times as many as a broker of this version sends.
const ITEMS_PER_FRAME_MAX: usize = 10 * PLACES_PER_FRAME;

/// So many places that say more than a partition's name are not merged.
const UNMERGED_MAX: usize = 256;

/// A string that is borrowed from the frame unless it has escapes.
#[derive(Deserialize)]
pub(super) struct Text<'a>(#[serde(borrow)] pub(super) Cow<'a, str>);

/// A place in a frame.
#[derive(Deserialize)]
struct Item<'a> {
    #[serde(borrow)]
    queue: Text<'a>,
    #[serde(default, borrow)]
    partition: Option<Text<'a>>,
    #[serde(default, with = "super::uuid")]
    tenant: Option<TenantId>,
    #[serde(default, borrow)]
    group: Option<Text<'a>>,
    #[serde(default)]
    end: Option<u64>,
    #[serde(default)]
    wants_turn: bool,
}

/// Reads the places of a batch: each queue once, in the order of their first places.
///
/// Reading stops after [`ITEMS_PER_FRAME_MAX`] items or [`PLACES_PER_FRAME`] queues. The rest is not checked either.
pub(super) fn read_batch(tag: u8, payload: &[u8]) -> Result<Vec<Candidate>, MessageError> {
    if let Some(WholeBatch(found)) = crate::json::simd::read(payload) {
        return Ok(found);
    }
    let mut merged = MergedPlaces::default();
    let mut json = serde_json::Deserializer::from_slice(payload);
    let outcome = json.deserialize_map(Batch(&mut merged)).and_then(|()| json.end());
    if merged.is_full {
        // The items that were not read may be about other partitions and groups of these queues.
        for candidate in &mut merged.found {
            (candidate.place.partition, candidate.group) = (None, None);
        }
    } else {
        outcome.map_err(|_| MessageError { tag })?;
    }
    Ok(merged.found)
}

/// The places of a batch that were read so far, merged by queue.
#[derive(Default)]
struct MergedPlaces<'de> {
    found: Vec<Candidate>,
    /// The index of each queue in `found`.
    places: HashMap<(Cow<'de, str>, Option<TenantId>), usize>,
    /// The index of the last item's queue in `found`.
    last: Option<usize>,
    items: usize,
    /// A limit was reached, and reading stopped.
    is_full: bool,
}

/// A batch that is within the limits.
struct WholeBatch(Vec<Candidate>);

impl<'de> Deserialize<'de> for WholeBatch {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        let mut merged = MergedPlaces::default();
        json.deserialize_map(Batch(&mut merged)).map(|()| Self(merged.found))
    }
}

/// The object around the items.
struct Batch<'g, 'de>(&'g mut MergedPlaces<'de>);

impl<'de> Visitor<'de> for Batch<'_, 'de> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with items")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut has_items = false;
        while let Some(Text(key)) = map.next_key::<Text<'de>>()? {
            if key == "items" {
                has_items = true;
                map.next_value_seed(Items(&mut *self.0))?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        if has_items { Ok(()) } else { Err(A::Error::missing_field("items")) }
    }
}

/// The list of items.
struct Items<'g, 'de>(&'g mut MergedPlaces<'de>);

impl<'de> DeserializeSeed<'de> for Items<'_, 'de> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for Items<'_, 'de> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of places")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element::<Item<'de>>()? {
            self.0.take(item);
            if self.0.is_full {
                return Err(A::Error::custom("too many places"));
            }
        }
        Ok(())
    }
}

impl<'de> MergedPlaces<'de> {
    fn take(&mut self, Item { queue: Text(queue), partition, tenant, group, end, wants_turn }: Item<'de>) {
        self.items += 1;
        self.is_full = self.items >= ITEMS_PER_FRAME_MAX;
        if queue.len() > NAME_BYTES_MAX {
            return;
        }
        if (end.is_some() || wants_turn) && self.found.len() < UNMERGED_MAX {
            let place =
                PartitionHint { queue: queue.into_owned(), partition: short(partition), tenant, end, wants_turn };
            return self.found.push(Candidate { place, group: short(group) });
        }
        // A push to many partitions names its queue many times in a row.
        let same = |&at: &usize| self.found[at].place.queue == queue && self.found[at].place.tenant == tenant;
        let at = match self.last.filter(same) {
            Some(at) => at,
            None => match self.places.entry((queue, tenant)) {
                Entry::Occupied(entry) => *entry.get(),
                Entry::Vacant(entry) => {
                    let queue = entry.key().0.clone().into_owned();
                    let place =
                        PartitionHint { queue, partition: short(partition), tenant, ..PartitionHint::default() };
                    self.last = Some(*entry.insert(self.found.len()));
                    self.found.push(Candidate { place, group: short(group) });
                    self.is_full |= self.found.len() >= PLACES_PER_FRAME;
                    return;
                }
            },
        };
        let known = &mut self.found[at];
        widen(&mut known.place.partition, partition);
        widen(&mut known.group, group);
        self.last = Some(at);
    }
}

/// The longest name of a partition or group that is kept, in bytes.
const TEXT_BYTES_MAX: usize = 4 << 10;

/// No partition or group has a longer name. The place then stands for the whole queue, which is harmless.
fn short(text: Option<Text<'_>>) -> Option<String> {
    text.filter(|Text(text)| text.len() <= TEXT_BYTES_MAX).map(|Text(text)| text.into_owned())
}

/// Widens a partition or a group to all of them, unless the other place has the same one.
fn widen(known: &mut Option<String>, other: Option<Text<'_>>) {
    if known.as_deref() != other.as_ref().map(|Text(text)| &**text) {
        *known = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(items: &str) -> Vec<Candidate> {
        read_batch(5, format!(r#"{{"more":[1],"items":[{items}],"less":null}}"#).as_bytes()).expect("a batch")
    }

    fn candidate(queue: &str, partition: Option<&str>, group: Option<&str>) -> Candidate {
        let place = PartitionHint {
            queue: queue.to_owned(),
            partition: partition.map(str::to_owned),
            ..PartitionHint::default()
        };
        Candidate { place, group: group.map(str::to_owned) }
    }

    #[test]
    fn places_of_one_queue_are_merged() {
        let same = r#"{"queue":"q","partition":"p","group":"g"}"#;
        assert_eq!(read(&format!("{same},{same}")), [candidate("q", Some("p"), Some("g"))]);
        let items = format!(r#"{same},{{"queue":"r"}},{{"queue":"q","partition":"o","group":"g"}},{same}"#);
        assert_eq!(read(&items), [candidate("q", None, Some("g")), candidate("r", None, None)]);
        assert_eq!(read(&format!(r#"{same},{{"queue":"q","partition":"p"}}"#)), [candidate("q", Some("p"), None)]);
    }

    #[test]
    fn only_the_first_places_with_an_end_stay_apart() {
        let items = (0..UNMERGED_MAX + 2).map(|n| format!(r#"{{"queue":"q","partition":"{n}","end":{n}}}"#));
        let found = read(&items.collect::<Vec<_>>().join(","));
        assert_eq!((found[7].place.partition.as_deref(), found[7].place.end), (Some("7"), Some(7)));
        assert_eq!(found[UNMERGED_MAX..], [candidate("q", None, None)]);
    }

    #[test]
    fn tenants_are_kept_apart() {
        let tenant = |digit: &str| format!(r#"{{"queue":"q","tenant":"00000000-0000-0000-0000-00000000000{digit}"}}"#);
        let found = read(&[tenant("1"), tenant("2"), tenant("1"), r#"{"queue":"q"}"#.to_owned()].join(","));
        assert_eq!(found.len(), 3);
    }

    #[test]
    fn names_with_escapes_are_the_same_names() {
        assert_eq!(read(r#"{"queue":"\u0071"},{"queue":"q"}"#), [candidate("q", None, None)]);
    }

    #[test]
    fn items_beyond_the_limits_are_ignored() {
        let same = vec![r#"{"queue":"q","partition":"p"}"#; ITEMS_PER_FRAME_MAX].join(",");
        assert_eq!(read(&format!(r#"{same},{{"queue":"r"}}"#)), [candidate("q", None, None)]);
        let many = (0..PLACES_PER_FRAME + 10).map(|n| format!(r#"{{"queue":"q{n}"}}"#)).collect::<Vec<_>>().join(",");
        assert_eq!(read(&format!(r#"{many},{{"queue":"q0"}}"#)).len(), PLACES_PER_FRAME);
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        assert_eq!(read(&format!(r#"{{"queue":"{long}"}},{{"queue":"q"}}"#)), [candidate("q", None, None)]);
        let long = "x".repeat(TEXT_BYTES_MAX + 1);
        assert_eq!(read(&format!(r#"{{"queue":"q","partition":"{long}"}}"#)), [candidate("q", None, None)]);
    }
}
