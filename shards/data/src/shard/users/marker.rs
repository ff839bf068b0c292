//! A file in the data directory that is there while a shared store was last seen with users, rules or client quotas.
//!
//! A broker that lacks `QUEEN_USERS` and cannot reach its database has no other way to know that it must stay closed.

use std::{
    cell::Cell,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use queen_runtime as rt;

const NAME: &str = "store-has-users";

/// That file. With the embedded store there is none.
#[derive(Clone, Debug, Default)]
pub struct UsersMarker {
    path: Option<PathBuf>,
    is_set: Cell<bool>,
}

impl UsersMarker {
    /// Looks for it. This blocks.
    #[must_use]
    pub fn find(data_dir: &Path) -> Self {
        let path = data_dir.join(NAME);
        Self { is_set: Cell::new(path.exists()), path: Some(path) }
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.get()
    }

    /// Creates or removes it, if that is news.
    pub(super) async fn set(&self, has_users: bool) {
        let Some(path) = self.path.clone().filter(|_| self.is_set.replace(has_users) != has_users) else { return };
        let change = move || {
            if let Err(error) = change(&path, has_users) {
                tracing::warn!("cannot note in {path:?} whether the store has users: {error}");
            }
        };
        rt::offload(change).await;
    }
}

fn change(path: &Path, has_users: bool) -> io::Result<()> {
    if has_users { File::create(path).map(drop) } else { fs::remove_file(path) }?;
    path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}
