//! What it takes to use one of the facade's keys on a broker with users: rights on the group, the topic or the
//! transactional id that the key names. So a client of a facade needs no rule for keys, and has no more rights over HTTP
//! than with Kafka's requests.

use queen_auth::{
    Access, Forbidden,
    Operation::{self, Alter, ClusterAction, Delete, Describe, Read, Write},
    Resource,
    ResourceType::{self, Cluster, Group, Topic, TransactionalId},
    Rights,
};

use super::{
    FENCE_PREFIX, GROUPS_PREFIX, LIVE_PREFIX, NAMESPACE, NODE_PREFIX, OFFSETS_PREFIX, OffsetJson, PREFIX, STAGE_PREFIX,
    TRANSACTIONS_PREFIX, WIDTH_PREFIX, from_json, name_of,
};

/// What a request does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyUse<'a> {
    /// Reads it, lists it, or checks its version.
    Read,
    /// Gives it this JSON, or with an empty one any other value.
    Put(&'a [u8]),
    /// Deletes it.
    Delete,
}

/// One of these operations on the resource that a part of a key names.
struct Need<'k>(&'static [Operation], ResourceType, &'k str);

/// Decides on a use of a key. `access` is the role that the route takes.
///
/// `None` if the key is not one of a facade, so that the rules for keys apply.
#[must_use]
pub fn authorize(
    rights: &Rights,
    access: Access,
    namespace: &str,
    key: &str,
    key_use: KeyUse<'_>,
) -> Option<Result<(), Forbidden>> {
    let (need, other) = needs((namespace == NAMESPACE).then_some(key)?, key_use)?;
    Some([need].into_iter().chain(other).try_for_each(|need| need.check(rights, access)))
}

fn needs<'k>(key: &'k str, key_use: KeyUse<'_>) -> Option<(Need<'k>, Option<Need<'k>>)> {
    let (kind, name) = key.split_at(PREFIX.len() + key.strip_prefix(PREFIX)?.find(':')? + 1);
    let need = |operations, resource_type| Some((Need(operations, resource_type, name), None));
    match (kind, key_use) {
        (NODE_PREFIX, _) => need(&[ClusterAction], Cluster),
        (TRANSACTIONS_PREFIX, KeyUse::Read) => need(&[Describe], TransactionalId),
        (TRANSACTIONS_PREFIX, _) => need(&[Write], TransactionalId),
        (WIDTH_PREFIX, KeyUse::Read) => need(&[Describe], Topic),
        // A listener widens the topic to what this key says.
        (WIDTH_PREFIX, KeyUse::Put(_)) => need(&[Alter], Topic),
        (WIDTH_PREFIX, KeyUse::Delete) => need(&[Alter, Delete], Topic),
        (GROUPS_PREFIX | LIVE_PREFIX | FENCE_PREFIX, KeyUse::Read) => need(&[Describe], Group),
        (GROUPS_PREFIX | FENCE_PREFIX, KeyUse::Delete) => need(&[Delete], Group),
        // A coordinator also takes a group over and writes it in order to delete it.
        (GROUPS_PREFIX | LIVE_PREFIX | FENCE_PREFIX, _) => need(&[Read, Delete], Group),
        (OFFSETS_PREFIX | STAGE_PREFIX, _) => {
            let (group, rest) = name.split_once(':')?;
            let (on_group, on_topic): (&[_], &[_]) = match key_use {
                KeyUse::Read => (&[Describe], &[Describe]),
                KeyUse::Put(json) if !is_tombstone(json) => (&[Read], &[Read]),
                KeyUse::Put(_) | KeyUse::Delete => (&[Delete], &[Read]),
            };
            Some((Need(on_group, Group, group), Some(Need(on_topic, Topic, rest.split_once(':')?.0))))
        }
        _ => None,
    }
}

fn is_tombstone(json: &[u8]) -> bool {
    from_json::<OffsetJson>(json).is_some_and(|value| value.offset.is_none())
}

impl Need<'_> {
    fn check(self, rights: &Rights, access: Access) -> Result<(), Forbidden> {
        let Self(operations, resource_type, part) = self;
        // A hash may stand for any name: the one in the value proves nothing, since collisions can be made.
        let name = name_of(part, None);
        let resource = match resource_type {
            Cluster => Some(Resource::Cluster),
            Topic => name.as_deref().map(Resource::Topic),
            Group => name.as_deref().map(Resource::Group),
            TransactionalId => name.as_deref().map(Resource::TransactionalId),
        };
        let allows = |&operation: &Operation| {
            let access = if matches!(operation, Delete | ClusterAction) { Access::Admin } else { access };
            match resource {
                Some(resource) => rights.allows(access, operation, resource),
                None => rights.allows_all(access, operation, resource_type),
            }
        };
        if operations.iter().any(allows) {
            return Ok(());
        }
        let needed = operations[0];
        Err(Forbidden(match resource {
            Some(resource) => format!("A key of the Kafka facade needs {needed} on {resource}"),
            None => {
                format!("A key of the Kafka facade that has a hash for a name needs {needed} on every {resource_type}")
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka::facade_keys::{
        fence_key, group_key, live_key, node_key, offset_key, stage_key, transaction_key, width_key,
    };

    fn needed(key: &str, key_use: KeyUse<'_>) -> String {
        let Some((need, other)) = needs(key, key_use) else { return "nothing".to_owned() };
        let words =
            [need].into_iter().chain(other).map(|Need(operations, of, part)| format!("{operations:?} {of} {part}"));
        Vec::from_iter(words).join(", ")
    }

    #[test]
    fn each_key_needs_rights_on_what_it_names() {
        let (offset, commit) = (offset_key("a:b", "t", 3), KeyUse::Put(br#"{"offset":1}"#));
        for (key, key_use, expected) in [
            (offset.clone(), KeyUse::Read, "[Describe] Group a%3Ab, [Describe] Topic t"),
            (offset.clone(), commit, "[Read] Group a%3Ab, [Read] Topic t"),
            (offset.clone(), KeyUse::Put(br#"{"offset":null}"#), "[Delete] Group a%3Ab, [Read] Topic t"),
            (offset.clone(), KeyUse::Delete, "[Delete] Group a%3Ab, [Read] Topic t"),
            (stage_key(&offset), KeyUse::Put(b"true"), "[Read] Group a%3Ab, [Read] Topic t"),
            (group_key("g"), commit, "[Read, Delete] Group g"),
            (group_key("g"), KeyUse::Delete, "[Delete] Group g"),
            (live_key("g"), KeyUse::Delete, "[Read, Delete] Group g"),
            (fence_key("g"), KeyUse::Read, "[Describe] Group g"),
            (transaction_key("x"), commit, "[Write] TransactionalId x"),
            (width_key("t"), commit, "[Alter] Topic t"),
            (node_key("c", 1), KeyUse::Read, "[ClusterAction] Cluster c:1"),
            ("qk:probe".to_owned(), KeyUse::Read, "nothing"),
            ("qk:group:g".to_owned(), commit, "nothing"),
            ("qk:other:g".to_owned(), commit, "nothing"),
        ] {
            assert_eq!(needed(&key, key_use), expected, "{key}");
        }
    }

    #[test]
    fn a_refusal_has_the_name_as_clients_know_it_and_other_namespaces_are_left_alone() {
        let decide = |namespace, key: &str| authorize(&Rights::default(), Access::Read, namespace, key, KeyUse::Read);
        let reason = |group: &str| decide(NAMESPACE, &group_key(group)).and_then(Result::err).expect("a refusal").0;
        assert!(reason("a:b").ends_with(r#"Describe on Group "a:b""#));
        assert!(reason(&"é".repeat(200)).ends_with("Describe on every Group"));
        assert_eq!(decide("other", &group_key("g")), None);
    }
}
