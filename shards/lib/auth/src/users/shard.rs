//! A shard's view of the users: the latest table, and who is told when it changes.

use std::{
    cell::{Cell, Ref, RefCell},
    fmt,
    net::IpAddr,
    rc::Rc,
    sync::Arc,
};

use queen_ids::TenantId;

use super::{ANONYMOUS, ApiKey, Principal, QuotaMeters, ScramMechanism, Table, User, verdicts::Verdicts};
use crate::{
    Credential, Denial, Identity, Proof, Refusal, Roles, Secret, TenantClaim,
    cache::TokenDigest,
    hash::{is_same, sha256},
};

/// What the shards of a node with `QUEEN_USERS` share.
#[derive(Clone, Default)]
pub struct UsersConfig {
    operator_key: Option<TokenDigest>,
    meters: Arc<QuotaMeters>,
}

impl UsersConfig {
    /// Keeps only the digest of the operator's key.
    #[must_use]
    pub fn new(operator_key: Option<&Secret>) -> Self {
        Self { operator_key: operator_key.map(|key| sha256(key.reveal().trim_ascii())), meters: Arc::default() }
    }
}

impl fmt::Debug for UsersConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UsersConfig").finish_non_exhaustive()
    }
}

/// The users as one shard knows them.
pub struct Users {
    config: UsersConfig,
    table: RefCell<Arc<Table>>,
    generation: Cell<u64>,
    /// Whether any tenant has a client quota, which spares most requests a lookup.
    pub(super) has_quotas: Cell<bool>,
    pub(super) verdicts: RefCell<Verdicts>,
    watchers: RefCell<Vec<Rc<dyn Fn()>>>,
}

impl Users {
    /// Starts without a table: until the first comes, only operators with a key or a token may do anything.
    #[must_use]
    pub fn new(config: UsersConfig) -> Rc<Self> {
        let (table, generation, has_quotas, verdicts, watchers) = Default::default();
        Rc::new(Self { config, table, generation, has_quotas, verdicts, watchers })
    }

    /// Takes the next table, and calls those who watch.
    pub fn set(&self, table: Arc<Table>) {
        self.has_quotas.set(table.tenants().any(|(_, tenant)| !tenant.quotas.is_empty()));
        self.table.replace(table);
        self.generation.set(self.generation.get() + 1);
        let watchers = self.watchers.borrow().clone();
        watchers.iter().for_each(|watcher| watcher());
    }

    /// Has `watcher` called after every change, for as long as the shard runs.
    pub fn watch(&self, watcher: impl Fn() + 'static) {
        self.watchers.borrow_mut().push(Rc::new(watcher));
    }

    /// Rises with every table. What was decided at the present generation still holds.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation.get()
    }

    /// Whether the store has been read.
    #[must_use]
    pub fn are_known(&self) -> bool {
        self.generation() > 0
    }

    /// The latest table.
    #[must_use]
    pub fn table(&self) -> Arc<Table> {
        Arc::clone(&self.table.borrow())
    }

    /// The same without counting a reference. Nothing may pause while it is held.
    pub(super) fn borrow_table(&self) -> Ref<'_, Arc<Table>> {
        self.table.borrow()
    }

    pub(super) fn meters(&self) -> &Arc<QuotaMeters> {
        &self.config.meters
    }

    /// An identity that acts for a tenant from an address.
    #[must_use]
    pub fn principal(self: &Rc<Self>, identity: Rc<Identity>, tenant: TenantId, host: Option<IpAddr>) -> Principal {
        Principal { users: Rc::clone(self), identity, tenant, host }
    }

    /// `User:ANONYMOUS` with these roles.
    #[must_use]
    pub fn anonymous(roles: Roles) -> Identity {
        Identity::unlisted(Some(ANONYMOUS), roles)
    }

    /// The identity of a client whose certificate is verified and has this subject.
    ///
    /// # Errors
    /// The users are not known yet.
    pub fn of_certificate(&self, subject: &str) -> Result<Identity, Denial> {
        let table = self.known_table()?;
        let listed = table.spellings(subject).first().copied().unwrap_or(subject);
        Ok(match table.user_of_subject(listed) {
            Some((tenant, user)) => identity_of(tenant, user, Credential::Certificate(listed.into())),
            None => Identity::unlisted(Some(subject), Roles::NONE),
        })
    }

    /// The identity of a user who has proved its password.
    #[must_use]
    pub fn of_password(tenant: TenantId, user: &User, mechanism: ScramMechanism) -> Identity {
        identity_of(tenant, user, Credential::Password(mechanism))
    }

    /// The identity of what a user has registered, such as a Rembus key. `None` if that user is gone.
    #[must_use]
    pub fn of_registration(&self, tenant: TenantId, name: &str, user_id: u64) -> Option<Identity> {
        let table = self.table.borrow();
        let user = table.user(tenant, name).filter(|user| user.id == user_id)?;
        Some(identity_of(tenant, user, Credential::Registration))
    }

    /// The identity of the operator's key or an API key. `None` if the token is like neither.
    pub(crate) fn of_key(&self, token: &[u8], digest: &TokenDigest, now_s: u64) -> Option<Result<Identity, Denial>> {
        if self.config.operator_key.is_some_and(|key| is_same(&key, digest)) {
            return Some(Ok(Identity::unlisted(Some(super::user::OPERATOR), Roles::from_names(["admin"]))));
        }
        ApiKey::is_like(token).then(|| {
            let table = self.known_table()?;
            let (tenant, id) = ApiKey::address(token).ok_or(Refusal::UnknownApiKey)?;
            let user = table.user_of_key(tenant, id).ok_or(Refusal::UnknownApiKey)?;
            let key = user.keys.iter().find(|key| key.has_digest(digest)).ok_or(Refusal::UnknownApiKey)?;
            if key.expires_s.is_some_and(|expires_s| expires_s <= now_s) {
                return Err(Refusal::Expired.into());
            }
            Ok(Identity { expires_s: key.expires_s, ..identity_of(tenant, user, Credential::ApiKey(id)) })
        })
    }

    fn known_table(&self) -> Result<Ref<'_, Arc<Table>>, Denial> {
        if self.are_known() { Ok(self.table.borrow()) } else { Err(Denial::UsersUnknown) }
    }
}

impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Users").field("generation", &self.generation).finish_non_exhaustive()
    }
}

fn identity_of(tenant: TenantId, user: &User, credential: Credential) -> Identity {
    Identity {
        roles: user.roles,
        subject: Some(user.name.as_str().into()),
        tenant: if user.is_operator(tenant) { TenantClaim::Absent } else { TenantClaim::Is(tenant) },
        expires_s: None,
        proof: Some(Proof { tenant, user_id: user.id, credential }),
    }
}
