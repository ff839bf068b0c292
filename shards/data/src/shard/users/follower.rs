//! Keeps the table of all shards equal to what the store has, by reading only what has changed.
//!
//! One small query tells whether any tenant's head has moved. If the rows since the known version do not lead to the stored
//! checksum, the tenant is read anew. That covers a restore, a failover that has lost commits, and removals that are no longer
//! kept. Whatever cannot be read, the last table holds.

use std::{
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_auth::{Table, Users};
use queen_contracts::{
    queries::reads::{ListUserHeads, ReadUserRows, SumUserHeads},
    users::{Head, HeadSums, PAGE_ROWS, Row},
};
use queen_ids::TenantId;

use super::{UsersError, UsersMarker, replica::LostEdits, worker::Worker};
use crate::shard::{Shard, protocol::Ask};

/// The pause between two looks at the store. A change has to reach every broker within two seconds.
const INTERVAL: Duration = Duration::from_millis(500);

/// How often damaged rows are read again.
const DAMAGE_INTERVAL: Duration = Duration::from_secs(10);

/// The reading half of the keeper.
pub(super) struct Follower {
    shard: Rc<Shard>,
    users: Rc<Users>,
    worker: Rc<Worker>,
    marker: UsersMarker,
    /// What all tenants were last read for.
    sums: Option<HeadSums>,
    /// The damage that was found then, and when.
    damage: Option<(UsersError, Instant)>,
    due: Instant,
}

impl Follower {
    pub(super) fn new(shard: Rc<Shard>, users: Rc<Users>, worker: Rc<Worker>, marker: UsersMarker) -> Self {
        Self { shard, users, worker, marker, sums: None, damage: None, due: Instant::now() }
    }

    /// When it is time for the next [look](Self::follow).
    pub(super) fn due(&self) -> Instant {
        self.due
    }

    /// Puts what has changed in force. The first table waits until all tenants are read.
    pub(super) async fn follow(&mut self) -> Result<(), UsersError> {
        let read = self.read_stale_tenants().await;
        if matches!(read, Err(UsersError::Unavailable(_))) {
            self.sums = None;
        }
        if read.is_ok() || self.users.are_known() {
            self.publish().await;
        }
        self.due = Instant::now() + INTERVAL;
        read
    }

    /// The same for one tenant. Returns its head.
    pub(super) async fn follow_tenant(&mut self, tenant: TenantId) -> Result<Head, UsersError> {
        if !self.users.are_known() {
            self.follow().await?;
        }
        let head = self.read_tenant(tenant).await?;
        self.publish().await;
        Ok(head)
    }

    async fn read_stale_tenants(&mut self) -> Result<(), UsersError> {
        let sums = self.shard.store.query(SumUserHeads).await?;
        let is_damage_due = self.damage.as_ref().is_some_and(|(_, found)| found.elapsed() >= DAMAGE_INTERVAL);
        if self.sums != Some(sums) || is_damage_due {
            (self.sums, self.damage) = (Some(sums), None);
            let heads = self.read_heads().await?;
            for tenant in self.worker.run(move |replica| replica.stale_tenants(&heads)).await {
                match self.read_tenant(tenant).await {
                    // The other tenants go on.
                    Err(damage @ UsersError::Damaged { .. }) => self.damage = Some((damage, Instant::now())),
                    read => drop(read?),
                }
            }
        }
        self.damage.as_ref().map_or(Ok(()), |(damage, _)| Err(damage.clone()))
    }

    async fn read_heads(&self) -> Result<Vec<(TenantId, Head)>, UsersError> {
        let mut heads: Vec<(TenantId, Head)> = Vec::new();
        loop {
            let page = self.shard.store.query(ListUserHeads { after: heads.last().map(|(tenant, _)| *tenant) }).await?;
            heads.extend_from_slice(&page);
            if page.len() < PAGE_ROWS as usize {
                return Ok(heads);
            }
        }
    }

    async fn read_tenant(&mut self, tenant: TenantId) -> Result<Head, UsersError> {
        let known = self.worker.run(move |replica| replica.head(tenant)).await;
        let mut after = known.version;
        loop {
            let Reading { first, head, pages } = self.read_rows(tenant, after).await?;
            if head == known && after == known.version {
                return Ok(head);
            }
            let rows = move || pages.into_iter().flatten().collect();
            match self.worker.run(move |replica| replica.take(tenant, after == 0, head, rows())).await {
                Ok(lost) => {
                    if let Some(LostEdits { users }) = lost {
                        tracing::warn!(
                            %tenant,
                            ?users,
                            "the store has lost changes of users, rules or quotas, as after a failover or a restore: \
                             what was removed may be back; repeat the latest revocations"
                        );
                    }
                    // These rows may be newer than the sums, and a failover may take the store back to those.
                    self.sums = None;
                    return Ok(head);
                }
                Err(_) if after > 0 => after = 0,
                // A removal may have come and gone meanwhile.
                Err(_) if first != head => return Err(UsersError::Unavailable("they are changing too fast".into())),
                Err(damage) => return Err(UsersError::Damaged { tenant, damage }),
            }
        }
    }

    /// Reads up to the newest row. One that changes meanwhile moves to the end, so stopping earlier would miss it.
    async fn read_rows(&self, tenant: TenantId, mut after: u64) -> Result<Reading, UsersError> {
        let (mut first, mut pages) = (None, Vec::new());
        loop {
            let (head, rows) = self.shard.store.query(ReadUserRows { tenant, after }).await?;
            let first = *first.get_or_insert(head);
            after = rows.last().map_or(head.version, |row| row.version);
            pages.push(rows);
            if after >= head.version {
                return Ok(Reading { first, head, pages });
            }
        }
    }

    /// Returns once every shard has the latest table.
    async fn publish(&self) {
        let (table, before) = (self.worker.run(|replica| replica.table()).await, self.users.table());
        if !Arc::ptr_eq(&table, &before) {
            self.tell_mesh(&before, &table).await;
            self.shard.tell_all(|| Ask::Users(Arc::clone(&table))).await;
            // What only the old one has may take long to free.
            self.worker.run(move |_| drop(before)).await;
        }
        self.marker.set(!table.is_empty()).await;
    }

    async fn tell_mesh(&self, before: &Table, table: &Table) {
        if self.shard.node.cluster.is_none() {
            return;
        }
        if !self.users.are_known() {
            // The mesh starts only once the shards listen, and finds this before it meets a peer.
            queen_runtime::spawn_local(self.shard.mesh.set_has_users(!table.is_empty())).detach();
        } else if table.is_empty() != before.is_empty() {
            self.shard.mesh.set_has_users(!table.is_empty()).await;
        }
    }
}

/// A tenant's rows, with its heads at the first page and at the last.
struct Reading {
    first: Head,
    head: Head,
    pages: Vec<Vec<Row>>,
}
