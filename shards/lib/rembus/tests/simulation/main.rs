//! Simulates meshes of brokers with their components in virtual time: links that break and heal, messages that are late,
//! and components that come, go, withdraw and return.
//!
//! While that goes on, a call has one answer at most, and a publication comes to a component once at most. When all links
//! work again, every call is answered by somebody who implements the method, and every publication reaches everybody who
//! wants it. With users, rules come and go too, and nothing is sent to a component that its rules forbid at that moment.

mod component;
mod directed;
mod growth;
mod rights;
mod rules;
mod world;

use queen_testing::seeds;
use world::World;

#[test]
fn meshes_with_users_send_nothing_forbidden_and_recover_when_the_rules_are_gone() {
    seeds(20).for_each(|seed| World::with_users(seed).run());
}

#[test]
fn meshes_keep_their_promises() {
    seeds(20).for_each(|seed| World::new(seed).run());
}
