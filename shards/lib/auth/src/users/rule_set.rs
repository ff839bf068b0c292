//! The rules of one principal, sorted so that those for a resource are found by a few binary searches.

use std::{collections::BTreeMap, sync::Arc};

use super::{Pattern, Resource, ResourceType, Rule, rule::WILDCARD};

/// The rules of one principal.
#[derive(Debug, Default)]
pub(super) struct RuleSet {
    sorted: Box<[Arc<Rule>]>,
    /// The lengths of the prefixes in them, ascending.
    prefix_lengths: Box<[usize]>,
    has_hosts: bool,
}

impl RuleSet {
    /// These rules with some added (true) and others removed (false).
    pub(super) fn with(&self, changes: BTreeMap<&Rule, bool>) -> Self {
        let kept = self.sorted.iter().filter(|rule| !changes.contains_key(&***rule)).cloned();
        let added = changes.iter().filter(|(_, is_added)| **is_added).map(|(&rule, _)| Arc::new(rule.clone()));
        let mut sorted: Box<[_]> = kept.chain(added).collect();
        sorted.sort();
        let prefixed = sorted.iter().filter(|rule| rule.pattern == Pattern::Prefixed);
        let mut prefix_lengths: Vec<_> = prefixed.map(|rule| rule.name.len()).collect();
        prefix_lengths.sort_unstable();
        prefix_lengths.dedup();
        let has_hosts = sorted.iter().any(|rule| rule.host != WILDCARD);
        Self { sorted, prefix_lengths: prefix_lengths.into(), has_hosts }
    }

    pub(super) fn all(&self) -> &[Arc<Rule>] {
        &self.sorted
    }

    pub(super) fn contains(&self, rule: &Rule) -> bool {
        self.sorted.binary_search_by(|held| Rule::cmp(held, rule)).is_ok()
    }

    pub(super) fn has_hosts(&self) -> bool {
        self.has_hosts
    }

    /// Calls `found` with each rule that is about a resource, whose name in rules is `name`.
    pub(super) fn about<'r>(&'r self, resource: Resource<'_>, name: &str, mut found: impl FnMut(&'r Arc<Rule>)) {
        let (resource_type, is_key) = (resource.resource_type(), matches!(resource, Resource::Key(..)));
        let mut look_up = |pattern, name| {
            self.named(resource_type, pattern, name).filter(|rule| rule.is_for_keys() == is_key).for_each(&mut found);
        };
        look_up(Pattern::Literal, name);
        look_up(Pattern::Literal, WILDCARD);
        let lengths = self.prefix_lengths.iter().take_while(|length| **length <= name.len());
        lengths.filter_map(|length| name.get(..*length)).for_each(|prefix| look_up(Pattern::Prefixed, prefix));
    }

    fn named(&self, resource_type: ResourceType, pattern: Pattern, name: &str) -> impl Iterator<Item = &Arc<Rule>> {
        let wanted = (resource_type, pattern, name);
        let order = move |rule: &Rule| (rule.resource_type, rule.pattern, rule.name.as_str()).cmp(&wanted);
        let first = self.sorted.partition_point(|rule| order(rule).is_lt());
        self.sorted[first..].iter().take_while(move |rule| order(rule).is_eq())
    }
}
