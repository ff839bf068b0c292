//! The state that survives a restart: keys, private topics, and the tables that an administrator has saved.
//!
//! The caller stores each part under its name and knows nothing of its content.

use std::{collections::BTreeSet, sync::Arc};

use queen_auth::{Access, Credential, Identity, Proof, Roles, TenantClaim};
use queen_ids::TenantId;

use super::{
    Host, Router,
    access::{Grant, Level, Registration, TopicKey},
    floods::items,
    rights::claim_of,
    tables::{Role, append_topics},
};
use crate::cbor::{Invalid, Major, NULL, Reader, append_bytes, append_head, append_text};

/// A part of the router's state that has to outlive the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatePart {
    /// Its name, of at most about 2 KiB.
    pub name: String,
    /// Its content, for [`Router::restore`]. `None` deletes the part.
    pub value: Option<Vec<u8>>,
}

const KEY: u64 = 0;
const TOPIC: u64 = 1;
const TABLES: u64 = 2;
/// A key whose level must not count, because its owner is a stored user or has no role. Brokers without users skip it.
const RULED_KEY: u64 = 3;

const LEVELS: [Level; 3] = [Level::Publish, Level::Use, Level::Administer];

/// The largest tables that can be saved, in bytes.
const TABLES_BYTES_MAX: usize = 4 << 20;

impl StatePart {
    pub(super) fn key(name: &str, registration: Option<&Registration>) -> Self {
        let value = registration.map(|Registration { key, grant }| {
            let owner = grant.identity.as_deref();
            let is_ruled = owner.is_some_and(|owner| owner.proof.is_some() || !owner.roles.allow(Access::Push));
            let mut value = begin(if is_ruled { RULED_KEY } else { KEY }, if owner.is_some() { 8 } else { 5 });
            append_text(name, &mut value);
            append_bytes(key, &mut value);
            append_head(Major::Unsigned, grant.level as u64, &mut value);
            append_optional(grant.tenant.as_deref(), &mut value);
            append_optional(grant.subject.as_deref(), &mut value);
            if let Some(Identity { tenant, proof, .. }) = owner {
                append_head(Major::Unsigned, u64::from(*tenant != TenantClaim::Absent), &mut value);
                append_optional(proof.as_ref().map(|proof| proof.tenant.to_string()).as_deref(), &mut value);
                append_head(Major::Unsigned, proof.as_ref().map_or(0, |proof| proof.user_id), &mut value);
            }
            value
        });
        Self { name: format!("key/{name}"), value }
    }

    pub(super) fn topic(topic_key: &TopicKey, names: Option<&BTreeSet<Arc<str>>>) -> Self {
        let (tenant, topic) = topic_key;
        let value = names.map(|names| {
            let mut value = begin(TOPIC, 3);
            append_text(tenant, &mut value);
            append_text(topic, &mut value);
            append_topics(&names.iter().cloned().collect::<Vec<_>>(), &mut value);
            value
        });
        // The tenant's length keeps the name unambiguous: tenants and topics may contain slashes.
        Self { name: format!("topic/{}/{tenant}/{topic}", tenant.len()), value }
    }
}

/// Begins a list of a kind and this many more elements.
fn begin(kind: u64, elements: u64) -> Vec<u8> {
    let mut value = Vec::new();
    append_head(Major::Array, 1 + elements, &mut value);
    append_head(Major::Unsigned, kind, &mut value);
    value
}

fn append_optional(text: Option<&str>, out: &mut Vec<u8>) {
    match text {
        Some(text) => append_text(text, out),
        None => out.push(NULL),
    }
}

fn read_optional(reader: &mut Reader<'_>) -> Result<Option<Arc<str>>, Invalid> {
    if reader.peek()?.is_null() { reader.item().map(|_| None) } else { reader.text().map(|text| Some(text.into())) }
}

/// Reads what a broker with users adds to a key: whether its owner is bound to a tenant, and which stored user it is.
fn read_owner(reader: &mut Reader<'_>, grant: &Grant, roles: Roles) -> Result<Identity, Invalid> {
    let (is_bound, tenant_of_user, user_id) = (reader.unsigned()? != 0, read_optional(reader)?, reader.unsigned()?);
    let tenant_of_user = tenant_of_user.map(|text| TenantId::parse(text.as_bytes()).ok_or(Invalid)).transpose()?;
    Ok(Identity {
        tenant: claim_of(is_bound.then(|| grant.tenant.as_deref().unwrap_or(super::NO_TENANT))),
        proof: tenant_of_user.map(|tenant| Proof { tenant, user_id, credential: Credential::Registration }),
        ..Identity::unlisted(grant.subject.as_deref(), roles)
    })
}

fn read_texts(reader: &mut Reader<'_>) -> Result<Vec<Arc<str>>, Invalid> {
    let list = reader.item()?;
    items(Some(list)).map(|item| Reader::new(item).text().map(Into::into)).collect()
}

impl<H: Host> Router<H> {
    /// Restores a stored part. Call it before there are links.
    ///
    /// # Errors
    ///
    /// [`Invalid`] if no router has written it, or if it is a key that needs users and there are none.
    pub fn restore(&mut self, value: &[u8]) -> Result<(), Invalid> {
        let mut reader = Reader::new(value);
        reader.array()?;
        match reader.unsigned()? {
            RULED_KEY if self.authority.is_none() => return Err(Invalid),
            kind @ (KEY | RULED_KEY) => {
                let (name, key) = (Arc::from(reader.text()?), reader.bytes()?.to_vec());
                let level = *LEVELS.get(reader.unsigned()? as usize).ok_or(Invalid)?;
                let (tenant, subject) = (read_optional(&mut reader)?, read_optional(&mut reader)?);
                let mut grant = Grant { level, tenant, subject, ..Grant::default() };
                if kind == RULED_KEY || !reader.rest().is_empty() {
                    let roles = if kind == KEY { level.role() } else { Roles::NONE };
                    grant.identity = Some(Arc::new(read_owner(&mut reader, &grant, roles)?));
                }
                self.access.keys.insert(name, Registration { key, grant });
            }
            TOPIC => {
                let topic_key = (Arc::from(reader.text()?), Arc::from(reader.text()?));
                self.access.private.insert(topic_key, read_texts(&mut reader)?.into_iter().collect());
            }
            TABLES => drop(self.saved.insert(reader.text()?.into(), value.to_vec())),
            _ => return Err(Invalid),
        }
        Ok(())
    }

    /// Saves a tenant's exposers, subscribers and private topics. `None` if they are too large.
    pub(super) fn save_tables(&mut self, tenant: &Arc<str>) -> Option<StatePart> {
        let mut value = begin(TABLES, 3);
        append_text(tenant, &mut value);
        let named = self.peers.iter().filter_map(|(_, peer)| Some((peer.name.as_ref()?, peer)));
        let named: Vec<_> = named.filter(|(_, peer)| peer.tenant == *tenant && !peer.is_broker).collect();
        append_head(Major::Array, named.len() as u64, &mut value);
        for (name, peer) in named {
            append_head(Major::Array, 3, &mut value);
            append_text(name, &mut value);
            for role in [Role::Exposer, Role::Subscriber] {
                append_topics(&peer.topics(role).iter().cloned().collect::<Vec<_>>(), &mut value);
            }
        }
        let private = self.private_topics(tenant);
        append_head(Major::Array, private.len() as u64, &mut value);
        for (topic, names) in private {
            append_head(Major::Array, 2, &mut value);
            append_text(&topic, &mut value);
            append_topics(&names, &mut value);
        }
        if value.len() > TABLES_BYTES_MAX {
            return None;
        }
        self.saved.insert(Arc::clone(tenant), value.clone());
        Some(StatePart { name: format!("tables/{tenant}"), value: Some(value) })
    }

    /// Loads a tenant's saved tables. Routes that were added since stay; private topics are replaced. Returns the parts
    /// to store, or `None` if nothing was saved.
    pub(super) fn load_tables(&mut self, tenant: &Arc<str>) -> Option<Vec<StatePart>> {
        let value = self.saved.get(tenant)?.clone();
        let mut reader = Reader::new(&value);
        reader.array().ok()?;
        reader.unsigned().ok()?;
        reader.text().ok()?;
        for row in items(reader.item().ok()) {
            let mut row = Reader::new(row);
            row.array().ok()?;
            let name: Arc<str> = row.text().ok()?.into();
            let Some(peer) = self.peer_named(&name) else { continue };
            for role in [Role::Exposer, Role::Subscriber] {
                for topic in read_texts(&mut row).ok()? {
                    self.add_and_flood(peer, role, &topic);
                }
            }
        }
        let saved = items(reader.item().ok()).filter_map(|row| {
            let mut row = Reader::new(row);
            row.array().ok()?;
            let topic: Arc<str> = row.text().ok()?.into();
            Some(((Arc::clone(tenant), topic), read_texts(&mut row).ok()?.into_iter().collect()))
        });
        let saved: Vec<(TopicKey, BTreeSet<Arc<str>>)> = saved.collect();
        let private = &mut self.access.private;
        let gone: Vec<_> = private.keys().filter(|topic_key| topic_key.0 == *tenant).cloned().collect();
        gone.iter().for_each(|topic_key| drop(private.remove(topic_key)));
        let mut parts: Vec<_> =
            saved.iter().map(|(topic_key, names)| StatePart::topic(topic_key, Some(names))).collect();
        private.extend(saved);
        parts.extend(
            gone.iter()
                .filter(|topic_key| !private.contains_key(*topic_key))
                .map(|topic_key| StatePart::topic(topic_key, None)),
        );
        Some(parts)
    }
}
