//! The tenants' parts of the spool. A record counts until its file is removed, because only that frees its space.

use hashbrown::HashMap;
use queen_ids::TenantId;
use queen_model::encryption::{KeyRing, Purpose};

use super::{
    format::{Frame, HEAD_BYTES, PLAIN, SEALED},
    pieces,
};

/// The bytes of each tenant's records in some files.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shares(HashMap<TenantId, u64>);

impl Shares {
    pub(super) fn bytes_of(&self, tenant: TenantId) -> u64 {
        self.0.get(&tenant).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, tenant: TenantId, bytes: u64) {
        *self.0.entry(tenant).or_default() += bytes;
    }

    pub(super) fn add_all(&mut self, other: &Self) {
        other.iter().for_each(|(tenant, bytes)| self.add(tenant, bytes));
    }

    /// Adds a record of an earlier run. One that this broker cannot open counts for nobody.
    pub(super) fn add_recovered(&mut self, frame: Frame<'_>, keys: &KeyRing) {
        let tenant = match frame.form {
            PLAIN => frame.body.first_chunk().copied(),
            SEALED if pieces::check_copy(frame.body.len()).is_ok() => {
                let mut body = frame.body.to_vec();
                let is_open = matches!(keys.open(Purpose::Spool, &mut body), Ok(Some(_)));
                body.first_chunk().copied().filter(|_| is_open)
            }
            _ => None,
        };
        if let Some(tenant) = tenant {
            self.add(TenantId(tenant), (HEAD_BYTES + frame.body.len()) as u64);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (TenantId, u64)> {
        self.0.iter().map(|(&tenant, &bytes)| (tenant, bytes))
    }
}
