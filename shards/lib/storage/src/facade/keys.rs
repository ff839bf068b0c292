//! Reads the keys of facades. Those with a malformed name or value are passed over.

use std::{ops::ControlFlow, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    kafka::facade_keys::{NAMESPACE, Offset},
    key::{KeyName, KeyRange, KeyRow},
    row::QueueRow,
};

use crate::facade::{DeleteKeys, FacadeQueries, ReadKeyPage, ReadKeys};

/// The size of a page. The first one has a single key, which often settles the question.
const PAGE_KEYS: u32 = 1000;
const PAGE_BYTES: u32 = 4 * 1024 * 1024;

/// The most keys that are read by name at once. Each may have 64 KiB.
const NAMES_MAX: usize = 256;

/// An offset with what is known of its key.
#[derive(Debug)]
pub(super) struct OffsetKey {
    pub(super) offset: Offset,
    key: Arc<str>,
    version: u64,
    pub(super) written_us: i64,
}

impl OffsetKey {
    pub(super) fn read(row: &KeyRow) -> Option<Self> {
        let offset = Offset::read(&row.key, &row.value)?;
        Some(Self { offset, key: Arc::clone(&row.key), version: row.version, written_us: row.updated_us })
    }

    /// Whether it counts instead of a cursor that has last moved at this time, if there is one.
    pub(super) fn is_later_than(&self, moved_us: Option<&i64>) -> bool {
        moved_us.is_none_or(|&moved_us| self.written_us > moved_us)
    }

    /// Whether it is about this very queue. One that names no id may be left from an earlier queue of the same name.
    pub(super) fn is_of(&self, queue: &QueueRow) -> bool {
        self.offset.queue.map_or(self.written_us >= queue.created_us, |id| id == queue.id)
    }

    pub(super) fn is_tombstone(&self) -> bool {
        self.offset.committed.is_none()
    }

    /// What deletes it, unless it is written again before.
    pub(super) fn deletion(&self) -> (Arc<str>, u64) {
        (Arc::clone(&self.key), self.version)
    }
}

/// Visits the keys with a prefix in order, until `visit` breaks. Returns whether it did.
pub(super) async fn visit<D: FacadeQueries>(
    db: &D,
    tenant: TenantId,
    prefix: &str,
    mut visit: impl FnMut(&KeyRow) -> ControlFlow<()>,
) -> Result<bool, D::Error> {
    let mut range =
        KeyRange { namespace: NAMESPACE.into(), prefix: prefix.into(), after: None, limit: 1, keys_only: false };
    loop {
        let (mut rows, truncated) = db.run(&ReadKeyPage { tenant, range: &range, max_bytes: PAGE_BYTES }).await?;
        let has_broken = rows.iter().try_for_each(&mut visit).is_break();
        if has_broken || !truncated {
            return Ok(has_broken);
        }
        (range.after, range.limit) = (rows.pop().map(|last| last.key), PAGE_KEYS);
    }
}

/// Whether any key has this prefix.
pub(super) async fn any<D: FacadeQueries>(db: &D, tenant: TenantId, prefix: &str) -> Result<bool, D::Error> {
    visit(db, tenant, prefix, |_| ControlFlow::Break(())).await
}

/// What `read` makes of the keys with a prefix.
pub(super) async fn with_prefix<D: FacadeQueries, V>(
    db: &D,
    tenant: TenantId,
    prefix: &str,
    read: impl Fn(&KeyRow) -> Option<V>,
) -> Result<Vec<V>, D::Error> {
    let mut values = Vec::new();
    let collect = |row: &KeyRow| {
        values.extend(read(row));
        ControlFlow::Continue(())
    };
    visit(db, tenant, prefix, collect).await?;
    Ok(values)
}

/// What `read` makes of those of the keys that exist.
pub(super) async fn named<D: FacadeQueries, V>(
    db: &D,
    tenant: TenantId,
    keys: impl IntoIterator<Item = String>,
    read: impl Fn(&KeyRow) -> Option<V>,
) -> Result<Vec<V>, D::Error> {
    let namespace = Arc::<str>::from(NAMESPACE);
    let name = |key: String| (tenant, KeyName { namespace: Arc::clone(&namespace), key: key.into() });
    let (names, mut values): (Vec<_>, _) = (keys.into_iter().map(name).collect(), Vec::new());
    for names in names.chunks(NAMES_MAX) {
        let rows = db.run(&ReadKeys { names }).await?;
        values.extend(rows.iter().flatten().filter_map(&read));
    }
    Ok(values)
}

/// Deletes keys, unless they have other versions by now.
pub(super) async fn delete<D: FacadeQueries>(
    db: &D,
    tenant: TenantId,
    keys: &[(Arc<str>, u64)],
) -> Result<(), D::Error> {
    for keys in keys.chunks(PAGE_KEYS as usize) {
        db.run(&DeleteKeys { tenant, keys }).await?;
    }
    Ok(())
}
