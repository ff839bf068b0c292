//! Stops the commits that the facade's predecessor has sent, and that a proxy or a stalled store may still deliver.
//!
//! Their offsets are unstable, but only the predecessor knew them. A consumer that was told the old offsets would do the
//! same work again, under another transactional id, and both results would be committed.
//!
//! With users, a consumer can only stop the commits of the transactional ids that it may write, so each one looks.

use std::{cell::RefCell, collections::HashSet, rc::Rc};

use queen_listener::kafka::storage::{Credential, Refusal};
use queen_model::kafka::{facade_keys::TRANSACTIONS_PREFIX, transactions::TransactionState};

use super::{Job, Stored, ask, now_us, state::Resolution};
use crate::{Backend, keys};

/// Beyond this many, all are forgotten, and looked at again.
const SETTLED_MAX: usize = 10_000;

/// The tenants, or with users the credentials, for which there are no such commits, as far as an executor knows.
#[derive(Default)]
pub(super) struct Settled(RefCell<HashSet<Credential>>);

/// Returns when no transaction of the tenant that was open at the start of this process can be committed any more.
pub(super) async fn stop_commits(backend: &Rc<Backend>, credential: &Credential) -> Result<(), Refusal> {
    let Settled(settled) = &backend.transactions.settled;
    let scope = if backend.has_users() { credential.clone() } else { Credential::on_behalf_of(credential.tenant) };
    if backend.config.kafka.cluster.is_some() || settled.borrow().contains(&scope) {
        return Ok(());
    }
    let (boot_us, mut after) = (now_us() - backend.shards.now_ms().cast_signed() * 1000, None);
    loop {
        let page = keys::page(backend, credential, TRANSACTIONS_PREFIX, after.as_deref()).await?;
        for Stored { name, row, .. } in page.rows.iter().filter_map(Stored::read) {
            if row.state == TransactionState::Open && row.started_us <= boot_us {
                ask(backend, credential, name, |reply| Job::Resolve(Resolution::Stop, reply)).await?;
            }
        }
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    let mut settled = settled.borrow_mut();
    if settled.len() >= SETTLED_MAX {
        settled.clear();
    }
    settled.insert(scope);
    Ok(())
}
