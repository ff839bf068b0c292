//! Users and their rights: one table that decides for every protocol. The rules are Apache Kafka's ACLs.
//!
//! - A [`Table`] has the [`User`]s, [`Rule`]s and client quotas of all tenants. It never changes: [`Table::plan`] turns
//!   [`Edit`]s into [`Change`]s, the store keeps those, and [`Table::apply`] makes the next table of a copy.
//! - Each shard has one [`Users`], which holds the latest table.
//! - A [`Principal`] is somebody who has logged in. It asks that table every time, so it sees every change.

mod api_key;
mod edit;
mod meters;
mod principal;
mod quota;
mod rights;
mod rule;
mod rule_set;
mod shard;
mod table;
mod terms;
mod user;
mod verdicts;

pub use api_key::{ApiKey, KeyId};
pub use edit::{Edit, EditError, Edited, Plan, QUOTAS_MAX, RULES_MAX, USERS_MAX};
pub use meters::QuotaMeters;
pub use principal::{Forbidden, Principal};
pub use quota::{Flow, Protocol, Quota, QuotaEntity, QuotaName, Rates};
pub use rights::{Reason, Rights};
pub use rule::{CLUSTER_NAME, KEY_PREFIX, NameMatch, Resource, Rule, RuleFilter};
pub use shard::{Users, UsersConfig};
pub use table::{Change, Table, TenantTable};
pub use terms::{Operation, Pattern, Permission, ResourceType};
pub use user::{ANONYMOUS, SCRAM_ITERATIONS, ScramCredential, ScramMechanism, User, split_login};
