//! The jobs that change and follow a tenant's users and rules, beside the many that it has.

use queen_contracts::{
    queries::{reads::ReadUserRows, writes::StoreUserRows},
    users::{Head, Row, Step},
};

use super::meter::Meter;
use crate::rig::TENANT;

pub async fn run_all(meter: &Meter<'_>) {
    let (before, _) = meter.query(1, ReadUserRows { tenant: TENANT, after: u32::MAX.into() }).await;
    let after = Head { version: before.version + 1, ..before };
    let rows = vec![Row { entry: [1; 32], version: after.version, is_removal: false, change: "{}".to_owned() }];
    let step = Box::new(Step { tenant: TENANT, before, after, rows: rows.clone() });
    assert!(meter.query(1, StoreUserRows { step: step.clone() }).await);
    assert!(!meter.query(1, StoreUserRows { step }).await, "the head has moved");
    assert_eq!(meter.query(1, ReadUserRows { tenant: TENANT, after: before.version }).await, (after, rows));
}
