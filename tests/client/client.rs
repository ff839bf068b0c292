//! The published Rust client, unmodified, and our own (`thin`), against the broker that `QUEEN_BIN` names.
//! `./test clients` runs this.

#[path = "../broker/mesh/cluster.rs"]
#[expect(dead_code, reason = "most of it is for the tests of the mesh")]
mod cluster;
#[path = "../broker/common/mod.rs"]
#[expect(dead_code, unused_imports, reason = "most of it is for the tests of the broker")]
mod common;

mod ephemeral;
mod mesh;
mod message_leases;
mod outcomes;
mod thin;
mod tls;
