//! Which links from this node's shards to other members are down, and why. A member stays one meanwhile, because the mesh
//! has connections of its own. So `/status` and the live report show this beside it.

use std::sync::Arc;

use crossbeam_skiplist::SkipMap;

/// The last error of each link that is down, by the member's id and the shard.
#[derive(Debug, Default)]
pub(crate) struct BrokenLinks(SkipMap<(Arc<str>, usize), String>);

/// One link's entry. It is removed with the value.
pub(crate) struct Outage<'a> {
    links: &'a BrokenLinks,
    key: (Arc<str>, usize),
}

impl BrokenLinks {
    pub(crate) fn of(&self, member: &Arc<str>, shard: usize) -> Outage<'_> {
        Outage { links: self, key: (Arc::clone(member), shard) }
    }

    /// Why a link to this member is down, if one is.
    pub(crate) fn error_of(&self, member: &Arc<str>) -> Option<String> {
        let mut links = self.0.range((Arc::clone(member), 0)..=(Arc::clone(member), usize::MAX));
        links.next().map(|link| link.value().clone())
    }
}

impl Outage<'_> {
    pub(crate) fn note(&self, error: &str) {
        self.links.0.insert(self.key.clone(), error.to_owned());
    }

    pub(crate) fn end(&self) {
        self.links.0.remove(&self.key);
    }
}

impl Drop for Outage<'_> {
    fn drop(&mut self) {
        self.end();
    }
}
