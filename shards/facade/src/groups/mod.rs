//! Consumer groups in Queen's keys. Their members are only in the memory of their coordinator.
//!
//! | part | does |
//! |---|---|
//! | `read` | reads offsets and lists groups, on any executor |
//! | `held` | takes a group over, and guards each call that writes it |
//! | `write` | stores commits and presence, and deletes groups |
//! | `repeats` | recognizes the offsets that a consumer commits again and again |
//! | `idle` | finds the groups that may expire |

mod held;
mod idle;
mod read;
mod repeats;
mod write;

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    rc::Rc,
};

use queen_model::kafka::groups::GroupId;

use self::held::Held;
pub(crate) use self::{
    held::{put_group, release_group, take_group},
    idle::idle_groups,
    read::{first_join_ms, group, has_live_members, list_groups, offsets},
    write::{delete_group, name_offsets, write_group, write_with_group},
};

/// The groups whose coordinators run on this executor.
#[derive(Default)]
pub(crate) struct Groups {
    held: RefCell<HashMap<GroupId, Rc<Held>>>,
    /// How many commits they remember in all.
    remembered: Rc<Cell<usize>>,
}
