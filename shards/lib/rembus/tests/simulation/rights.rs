//! Single brokers with users: the rule of every verb and command, and the keys of users.

use std::{rc::Rc, sync::Arc};

use bytes::Bytes;
use queen_auth::{
    CLUSTER_NAME, Edit,
    Operation::{self, Alter, Describe, Read, Write},
    Permission,
    ResourceType::{self, Cluster, Group, Topic},
    Roles, Users,
};
use queen_ids::TenantId;
use queen_rembus::{
    cbor::{append_bytes, append_text},
    frame::{self, Flags, Frame, FrameId, Publication, Status},
    router::{Grant, Host, Level, LinkId, Output, Router, command_names},
};

use crate::{component::args, rules, world::config};

const ID: FrameId = FrameId(*b"12345678");
const LINK: LinkId = LinkId(1);

type Need = (Operation, ResourceType, &'static str);

/// A pin is the name of a user, which is stored or has a token, and every signature is right.
struct Pins(Rc<Users>);

impl Host for Pins {
    fn is_queue(&self, _: &str, _: &str) -> bool {
        false
    }
    fn note_subscribed(&self, _: &str, _: &str) {}
    fn grant(&self, pin: &str) -> Result<Grant, Box<str>> {
        let (table, token) = (self.0.table(), rules::token(pin, &[]));
        let Some(user) = table.user(TenantId::DEFAULT, pin) else { return Ok(token) };
        let identity = self.0.of_registration(TenantId::DEFAULT, pin, user.id).map(Arc::new);
        Ok(Grant { identity, level: Level::Administer, ..token })
    }
    fn is_key(&self, _: &[u8]) -> bool {
        true
    }
    fn has_signed(&self, _: &[u8], _: &[u8], _: &[u8]) -> bool {
        true
    }
    fn can_sign(&self) -> bool {
        false
    }
    fn sign(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }
}

fn router(users: &Rc<Users>) -> Router<Pins> {
    let mut router = Router::new(config("b", 1), Pins(Rc::clone(users)), 0);
    router.set_users(Rc::clone(users), false);
    router
}

fn text(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    append_text(text, &mut out);
    out
}

fn register(name: &str, pin: &str) -> Vec<u8> {
    let mut message = [&b"\x85\x0a\x48"[..], &ID.0, &text(name), &text(pin)].concat();
    append_bytes(b"key", &mut message);
    message
}

/// With the members that any command may need.
fn command(name: &str) -> Vec<u8> {
    let list = [&[0x81][..], &text("t")].concat();
    let members = [("cmd", &text(name)[..]), ("status", &[0xf5]), ("cid", &text("ann")), ("subscribers", &list)];
    frame::command(ID, "t", &members)
}

/// Sends a frame. Returns the status of its response, which is OK for an ack, and what it has stored.
fn ask(router: &mut Router<Pins>, message: &[u8]) -> (Option<Status>, Vec<Vec<u8>>) {
    router.receive(LINK, &Bytes::copy_from_slice(message), 0);
    let (mut answer, mut stored) = (None, Vec::new());
    for output in router.take_output() {
        let message = match output {
            Output::Send { message, .. } | Output::Prepare { response: message, .. } => message,
            Output::Persist { parts, response, .. } => {
                stored.extend(parts.into_iter().filter_map(|part| part.value));
                response
            }
            _ => continue,
        };
        match Frame::read(&message) {
            Ok(Frame::Response { status, .. }) => answer = Some(status),
            Ok(Frame::Ack(_)) => answer = Some(Status::OK),
            _ => {}
        }
    }
    (answer, stored)
}

/// What the manual says that a frame needs. A new kind of frame does not compile here, and a new command panics.
fn need_of(message: &[u8]) -> Option<Need> {
    match Frame::read(message).expect("a frame") {
        Frame::Publication(_) | Frame::Call { .. } => Some((Write, Topic, "t")),
        Frame::Identity { .. } | Frame::Attestation { .. } | Frame::Register { .. } => Some((Read, Group, "name")),
        Frame::Response { .. } | Frame::Ack(_) | Frame::Ack2(_) | Frame::Unregister(_) => None,
        Frame::Command { members, .. } => match members.text("cmd").expect("a command") {
            "reactive" => None,
            "setup" | "subscribe" | "unsubscribe" | "expose" | "unexpose" => Some((Read, Topic, "t")),
            "broker_config" | "private_topics_config" => Some((Describe, Cluster, CLUSTER_NAME)),
            "private_topic" | "public_topic" | "authorize" | "unauthorize" | "save_config" | "load_config"
            | "enable_debug" | "disable_debug" | "shutdown" => Some((Alter, Cluster, CLUSTER_NAME)),
            other => panic!("the command {other} has no rule"),
        },
    }
}

/// Whether `ann` is served a frame, with these roles and rules.
fn is_served(message: &[u8], roles: &[&str], rules: &[(Permission, Need)]) -> bool {
    let users = rules::users();
    rules.iter().for_each(|(permission, need)| rules::add_rule(&users, "ann", *permission, *need));
    let mut router = router(&users);
    router.accepted(LinkId(2), Some(rules::token("operator", &["admin"])), 0);
    router.receive(LinkId(2), &command("save_config").into(), 0);
    router.take_output();
    router.accepted(LINK, Some(rules::token("ann", roles)), 0);
    let (status, _) = ask(&mut router, message);
    // `setup` is not refused, but leaves topics out.
    if *message == command("setup") { router.load().topics > 0 } else { status.is_some_and(|it| it != Status::REFUSED) }
}

#[test]
fn every_verb_and_command_needs_its_rule_and_no_other_will_do() {
    let publication = Publication { id: Some(ID), flags: Flags(Flags::ACKED), topic: "t", args: &args(1) };
    let verbs = [
        frame::publication(&publication),
        frame::call(ID, "t", &args(1)),
        frame::identity(ID, "name", None),
        register("name", "ann"),
    ];
    let for_all_tenants = ["enable_debug", "disable_debug", "shutdown"].map(command);
    for message in verbs.into_iter().chain(command_names().map(command)) {
        let case = format!("{:?}", Frame::read(&message));
        let Some(need) = need_of(&message) else {
            assert!(is_served(&message, &[], &[]), "{case}");
            continue;
        };
        assert!(!is_served(&message, &[], &[]), "without a right: {case}");
        assert!(!is_served(&message, &["read-only"], &[]), "read-only: {case}");
        assert!(
            !is_served(&message, &["read-write"], &[(Permission::Allow, need), (Permission::Deny, need)]),
            "denied: {case}"
        );
        let needs_role = for_all_tenants.contains(&message);
        assert_eq!(is_served(&message, &[], &[(Permission::Allow, need)]), !needs_role, "by its rule: {case}");
        assert!(!needs_role || is_served(&message, &["admin"], &[]), "by its role: {case}");
        for (resource_type, name) in
            [(Topic, "t"), (Topic, "other"), (Group, "name"), (Group, "t"), (Cluster, CLUSTER_NAME)]
        {
            let is_about_it = (resource_type, name) == (need.1, need.2);
            let gives_it = |operation| [Operation::All, need.0].contains(&operation) || need.0 == Describe;
            let others = Operation::ALL.iter().filter(|operation| !(is_about_it && gives_it(**operation)));
            let others: Vec<_> =
                others.map(|operation| (Permission::Allow, (*operation, resource_type, name))).collect();
            assert!(!is_served(&message, &[], &others), "by rules on {resource_type} {name}: {case}");
        }
    }
}

/// Logs in with the key of `name` after a restart, and returns the status.
fn prove(router: &mut Router<Pins>, stored: &[u8]) -> Option<Status> {
    router.restore(stored).expect("a router has written it");
    router.accepted(LINK, None, 0);
    assert_eq!(ask(router, &frame::identity(ID, "name", None)).0, Some(Status::CHALLENGE));
    ask(router, &frame::attestation(ID, "name", b"signature", None)).0
}

/// What is stored for the key `name` of `ann`, who may take that name and nothing else.
fn stored_key(users: &Rc<Users>) -> Vec<u8> {
    rules::add_rule(users, "ann", Permission::Allow, (Read, Group, "name"));
    let mut router = router(users);
    router.accepted(LINK, None, 0);
    ask(&mut router, &register("name", "ann")).1.pop().expect("it is registered")
}

#[test]
fn a_key_has_the_present_rights_of_its_user_and_is_gone_with_it() {
    let users = rules::users();
    rules::edit(&users, Edit::AddUser("ann".into()));
    let stored = stored_key(&users);
    let mut router = router(&users);
    assert_eq!(prove(&mut router, &stored), Some(Status::OK));
    assert_eq!(ask(&mut router, &command("expose")).0, Some(Status::REFUSED));
    rules::edit(&users, Edit::SetRoles("ann".into(), Roles::from_names(["read-write"])));
    assert_eq!(ask(&mut router, &command("expose")).0, Some(Status::OK));
    assert_eq!(router.review_key("name"), None);
    rules::edit(&users, Edit::RemoveUser("ann".into()));
    rules::edit(&users, Edit::AddUser("ann".into()));
    assert_eq!(prove(&mut self::router(&users), &stored), Some(Status::REFUSED), "another user of that name");
    assert_eq!(router.review_key("name").map(|part| part.value), Some(None));
}

#[test]
fn a_broker_without_users_takes_no_key_that_rules_have_limited() {
    for is_stored in [false, true] {
        let users = rules::users();
        if is_stored {
            rules::edit(&users, Edit::AddUser("ann".into()));
        }
        let stored = stored_key(&users);
        // Releases know the kinds 0 to 2.
        assert_eq!(stored[1], 3);
        assert!(Router::new(config("b", 1), Pins(users), 0).restore(&stored).is_err());
    }
}

#[test]
fn a_key_from_a_release_keeps_its_role_and_gets_the_rules_of_its_subject() {
    for (subject, user) in [(text("ann"), "ann"), (vec![0xf6], "ANONYMOUS")] {
        let stored = [&b"\x86\x00"[..], &text("name"), b"\x43key\x01\xf6", &subject].concat();
        let users = rules::users();
        let mut router = router(&users);
        assert_eq!(prove(&mut router, &stored), Some(Status::OK));
        assert_eq!(ask(&mut router, &command("expose")).0, Some(Status::OK));
        assert_eq!(ask(&mut router, &command("broker_config")).0, Some(Status::REFUSED));
        rules::add_rule(&users, user, Permission::Deny, (Read, Topic, "t"));
        assert_eq!(ask(&mut router, &command("expose")).0, Some(Status::REFUSED));
    }
}
