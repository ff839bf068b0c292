//! The keeper's copy of what the store has: it checks rows and makes tables of them, and turns edits into rows.
//!
//! Nothing here waits, but much of it takes long for a large tenant. So it lives on a [thread](super::worker) of its own.

use std::sync::Arc;

use hashbrown::HashMap;
use queen_auth::{Change, EditError, Edited, Permission, Table};
use queen_contracts::users::{Head, Row, Step};
use queen_coop as coop;
use queen_ids::TenantId;
use ring::digest::{Context, SHA256};

use super::EditAsk;

/// A step ends with the row that brings it to either of these. Other commits have their turn between two steps.
const STEP_ROWS: usize = 128;
const STEP_BYTES: usize = 128 * 1024;

/// What encoding or decoding a row costs of the budget, besides its bytes.
const ROW_UNITS: usize = 2;

/// The most users that a warning about lost edits names.
const NAMED_USERS_MAX: usize = 20;

/// Why a tenant's rows cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// The row of this version cannot be decoded.
    #[error("the row of version {0} cannot be decoded")]
    Row(u64),
    /// The rows do not add up to the checksum.
    #[error("a row is missing or was changed")]
    Checksum,
}

/// The latest table, and which rows it was made of.
#[derive(Default)]
pub(super) struct Replica {
    table: Arc<Table>,
    tenants: HashMap<TenantId, Known>,
}

struct Known {
    head: Head,
    /// The hash of each stored row, by the id of what it describes, such as a user or a rule. Rows that record a removal are
    /// left out.
    hashes: HashMap<[u8; 32], i64>,
    /// The sum of these hashes. It differs from the store's checksum if a row is missing or was changed.
    checksum: i64,
}

impl Replica {
    pub(super) fn table(&self) -> Arc<Table> {
        Arc::clone(&self.table)
    }

    pub(super) fn head(&self, tenant: TenantId) -> Head {
        self.tenants.get(&tenant).map_or(Head::EMPTY, |known| known.head)
    }

    /// The tenants that have to be read, given all heads of the store in the order of the tenants.
    pub(super) fn stale_tenants(&self, heads: &[(TenantId, Head)]) -> Vec<TenantId> {
        let changed = heads.iter().filter(|(tenant, head)| self.head(*tenant) != *head).map(|(tenant, _)| tenant);
        let gone = self.tenants.keys().filter(|tenant| heads.binary_search_by_key(tenant, |(it, _)| it).is_err());
        changed.chain(gone).copied().collect()
    }

    /// Takes the rows that lead to `head`: all of them if `is_whole`, and otherwise those after the known version. If they do
    /// not fit, nothing is changed. Returns whether they undo what was known.
    pub(super) fn take(
        &mut self,
        tenant: TenantId,
        is_whole: bool,
        head: Head,
        rows: Vec<Row>,
    ) -> Result<Option<LostEdits>, Damage> {
        let known = self.tenants.get(&tenant);
        let mut tally = Tally::of(known.filter(|_| !is_whole));
        let mut lost = (head.version < self.head(tenant).version).then(LostEdits::default);
        let decode = |row: Row| {
            let change = Change::from_json(&row.change).map_err(|_| Damage::Row(row.version))?;
            let row = Row { is_removal: change.is_removal(), ..row };
            let hash = tally.count(&row);
            // Later edits may have taken the lost versions. A row that should be known still tells.
            if known.is_some_and(|it| row.version <= it.head.version && it.hashes.get(&row.entry) != hash.as_ref()) {
                let users = &mut lost.get_or_insert_default().users;
                if let Change::User(user) = &change
                    && users.len() < NAMED_USERS_MAX
                {
                    users.push(user.name.clone());
                }
            }
            Ok(change)
        };
        let changes = rows.into_iter().map(decode).collect::<Result<Vec<_>, _>>()?;
        let Tally { changed, checksum, .. } = tally;
        // Without a checksum, only all rows tell what there is.
        if !head.checksum.map_or(is_whole, |stored| stored == checksum) {
            return Err(Damage::Checksum);
        }
        let table = Arc::make_mut(&mut self.table);
        let mut hashes = self.tenants.remove(&tenant).filter(|_| !is_whole).map(|it| it.hashes).unwrap_or_default();
        if is_whole {
            table.clear(tenant);
        }
        if head != Head::EMPTY {
            table.apply(tenant, head.version, &changes);
            for (entry, hash) in changed {
                coop::spend_bytes(size_of_val(&entry));
                match hash {
                    Some(hash) => hashes.insert(entry, hash),
                    None => hashes.remove(&entry),
                };
            }
            self.tenants.insert(tenant, Known { head, hashes, checksum });
        }
        Ok(lost)
    }

    /// What has to be written for some edits.
    pub(super) fn plan(&self, ask: &EditAsk) -> PlannedEdit {
        let plan = self.table.plan(ask.tenant, ask.by_operator, &ask.edits);
        let mut plan = if ask.is_all_or_nothing { plan.all_or_nothing() } else { plan };
        plan.changes.sort_by_key(rank);
        let (tenant, checksum) = (ask.tenant, Tally::of(self.tenants.get(&ask.tenant)).checksum);
        PlannedEdit {
            tenant,
            head: self.head(tenant),
            checksum,
            changes: plan.changes.into_iter(),
            outcomes: plan.outcomes,
        }
    }

    /// The next rows of an edit. It changes each entry once, so it does not matter whether its earlier steps have been read.
    pub(super) fn next_step(&self, edit: &mut PlannedEdit) -> Option<Step> {
        let PlannedEdit { tenant, head, checksum, changes, .. } = edit;
        let mut tally = Tally { checksum: *checksum, ..Tally::of(self.tenants.get(&*tenant)) };
        let (before, mut rows, mut bytes) = (*head, Vec::new(), 0);
        while rows.len() < STEP_ROWS
            && bytes < STEP_BYTES
            && let Some(change) = changes.next()
        {
            head.version += 1;
            let (entry, is_removal) = (change.entry(), change.is_removal());
            let row = Row { entry, version: head.version, is_removal, change: change.to_json() };
            tally.count(&row);
            bytes += row.change.len();
            rows.push(row);
        }
        *checksum = tally.checksum;
        *head = Head { checksum: Some(*checksum), is_open: changes.len() > 0, ..*head };
        (!rows.is_empty()).then_some(Step { tenant: *tenant, before, after: *head, rows })
    }
}

/// The changes of an edit that are still to be written.
pub(super) struct PlannedEdit {
    tenant: TenantId,
    /// What the steps so far lead to.
    head: Head,
    checksum: i64,
    changes: std::vec::IntoIter<Change>,
    /// They hold once all is written.
    pub(super) outcomes: Vec<Result<Edited, EditError>>,
}

/// The store has gone back behind what was in force here.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LostEdits {
    /// Some of the users that are back, or that are not as they were.
    pub(super) users: Vec<String>,
}

/// What takes rights away comes first, and what gives them last. So part of an edit allows nothing that neither the table
/// before it nor the one after it does.
fn rank(change: &Change) -> u8 {
    match change {
        Change::NoUser(_) => 0,
        Change::Rule(rule) | Change::NoRule(rule) if change.is_removal() == (rule.permission == Permission::Allow) => 0,
        Change::User(_) | Change::Quota(..) => 1,
        Change::Rule(_) | Change::NoRule(_) => 2,
    }
}

/// The checksum of a tenant's rows, with further rows laid over those that are known.
struct Tally<'k> {
    known: Option<&'k Known>,
    /// `None` for an entry that is removed.
    changed: HashMap<[u8; 32], Option<i64>>,
    checksum: i64,
}

impl<'k> Tally<'k> {
    fn of(known: Option<&'k Known>) -> Self {
        Self { known, changed: HashMap::new(), checksum: known.map_or(0, |known| known.checksum) }
    }

    /// Returns the row's hash, unless it is a removal.
    fn count(&mut self, row: &Row) -> Option<i64> {
        coop::spend(ROW_UNITS);
        let hash = (!row.is_removal).then(|| hash_of(row));
        let before = self.changed.insert(row.entry, hash);
        let before = before.unwrap_or_else(|| self.known?.hashes.get(&row.entry).copied());
        self.checksum = self.checksum.wrapping_sub(before.unwrap_or(0)).wrapping_add(hash.unwrap_or(0));
        hash
    }
}

/// Stores hold sums of these, so it must never change.
fn hash_of(row: &Row) -> i64 {
    coop::spend_hashed(row.change.len());
    let mut context = Context::new(&SHA256);
    context.update(&row.entry);
    context.update(row.change.as_bytes());
    i64::from_be_bytes(*context.finish().as_ref().first_chunk().expect("a digest has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use queen_auth::{Edit, Operation, Pattern, ResourceType, Rule, RuleFilter};

    use super::*;

    const TENANT: TenantId = TenantId([7; 16]);

    fn rule(name: usize, permission: Permission) -> Edit {
        Edit::AddRule(Rule {
            resource_type: ResourceType::Topic,
            pattern: Pattern::Literal,
            name: name.to_string(),
            principal: "User:ann".to_owned(),
            host: "*".to_owned(),
            operation: Operation::Read,
            permission,
        })
    }

    fn steps(replica: &Replica, edits: Vec<Edit>) -> VecDeque<Step> {
        let mut edit = replica.plan(&EditAsk { tenant: TENANT, by_operator: true, is_all_or_nothing: true, edits });
        std::iter::from_fn(|| replica.next_step(&mut edit)).collect()
    }

    fn rule_count(replica: &Replica) -> usize {
        replica.table().tenant(TENANT).map_or(0, |table| table.rule_count())
    }

    #[test]
    fn a_large_edit_denies_before_it_allows_and_each_step_fits_the_one_before() {
        let mut replica = Replica::default();
        let edits = (0..300).map(|name| rule(name, if name % 3 == 2 { Permission::Deny } else { Permission::Allow }));
        let steps = steps(&replica, edits.collect());
        assert_eq!(Vec::from_iter(steps.iter().map(|step| step.after.is_open)), [true, true, false]);
        let denies = steps.iter().flat_map(|step| &step.rows).take_while(|row| row.change.contains("deny"));
        assert_eq!(denies.count(), 100);
        for Step { before, after, rows, .. } in steps {
            assert_eq!(replica.head(TENANT), before);
            assert_eq!(replica.take(TENANT, false, after, rows), Ok(None));
        }
        assert_eq!(rule_count(&replica), 300);
    }

    #[test]
    fn a_reader_that_has_missed_a_removal_notices_and_keeps_its_table() {
        let mut replica = Replica::default();
        let Step { after, rows, .. } = steps(&replica, vec![rule(1, Permission::Allow)]).remove(0).unwrap();
        replica.take(TENANT, true, after, rows).unwrap();
        let removal = steps(&replica, vec![Edit::RemoveRules(RuleFilter::default())]).remove(0).unwrap();
        assert_eq!(removal.after.checksum, Some(0));
        assert_eq!(replica.take(TENANT, false, removal.after, Vec::new()), Err(Damage::Checksum));
        assert_eq!((rule_count(&replica), replica.head(TENANT)), (1, after));
        assert_eq!(replica.take(TENANT, true, removal.after, Vec::new()), Ok(None));
        assert_eq!(rule_count(&replica), 0);
    }

    #[test]
    fn the_hash_of_a_row_is_the_one_that_stores_hold() {
        let row = Row { entry: [0; 32], version: 1, is_removal: false, change: "{}".to_owned() };
        assert_eq!(hash_of(&row), -354_037_500_411_557_089);
    }
}
