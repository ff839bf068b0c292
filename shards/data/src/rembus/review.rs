//! Closes the links and removes the keys that a change of the users has revoked.

use std::rc::Rc;

use queen_auth::Users;
use queen_coop as coop;
use queen_runtime::{self as rt, Notify};

use super::Rembus;

impl Rembus {
    /// Goes through all links and keys now, and after every change. Runs on the router's shard.
    pub(super) async fn review_changes(self: Rc<Self>, users: Rc<Users>) {
        rt::name_task("rembus review");
        let (hub, changed) = (self.hub(), Rc::new(Notify::default()));
        let watcher = Rc::clone(&changed);
        users.watch(move || watcher.notify());
        loop {
            let links = hub.router.borrow().open_links();
            for link in links {
                hub.router.borrow_mut().review_link(link, self.shard.now_ms());
                self.apply_outputs();
                coop::spend(1);
                rt::yield_if_spent().await;
            }
            let names = hub.router.borrow().keys_of_users();
            for name in names {
                if let Some(part) = hub.router.borrow_mut().review_key(&name) {
                    hub.persister.add([part]);
                }
                coop::spend(1);
                rt::yield_if_spent().await;
            }
            changed.wait().await;
        }
    }
}
