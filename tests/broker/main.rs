//! End-to-end tests: each starts this build's broker as a process, and uses it as clients and operators do.
//!
//! They are one program, so that they are compiled once and their waits overlap. `cargo test --test broker mesh::` runs
//! one module. A test that takes long, or needs more than Cargo and a C compiler, is marked `ignore`. The reason ends with
//! the command that runs it, and `./test` selects by that.

mod common;

mod auth;
mod boot;
mod consumer_groups;
mod database;
mod dead_letters;
mod drivers;
mod durable_http;
mod durable_quotas;
mod ephemeral;
mod exactly_once;
mod failed_sync;
mod first_attempts;
mod full_disk;
mod health;
mod hostile;
mod kafka;
mod limits;
mod links;
mod memory;
mod mesh;
mod neighbours;
mod observability;
mod old_snapshot;
mod operators;
mod parked;
mod readme;
mod reference;
mod rembus;
mod request_reply;
mod restart;
mod round_trips;
mod secrets;
mod sharded;
mod shards;
mod shared_lists;
mod tenants;
mod tls;
mod unix_socket;
mod values;
