//! SASL/PLAIN with tokens: logins, roles and tenants.

use std::io::ErrorKind;

use serde_json::{Value, json};

use super::batch::record;
use super::client::{Client, Member, code};
use super::node::{Mode, Node};
use super::wire::fields;
use crate::common::{in_s, token, token_by};

fn logged_in(node: &Node, claims: Value) -> Client {
    let mut client = node.connect();
    assert_eq!(client.log_in(&token(&claims)), Ok(()), "{claims}");
    client
}

/// Whether a request for the metadata of all topics is answered by closing the connection.
fn is_shut_out(client: &mut Client) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    let response = client.exchange((3, 1), &fields![-1]);
    response.is_err_and(|error| matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof))
}

pub fn a_client_without_a_valid_token_is_refused(mode: Mode) {
    let (node, admin) = (Node::with_tokens(mode), json!({"role": "admin"}));
    assert!(is_shut_out(&mut node.connect()), "without a login");
    let expired = token(&json!({"role": "admin", "exp": in_s(-3600)}));
    for wrong in [&*token_by("another-secret-that-is-long-enough-0123456789", &admin), &expired, "no token"] {
        let mut client = node.connect();
        assert_eq!(client.log_in(wrong), Err(code::SASL_AUTHENTICATION_FAILED), "{wrong}");
        assert!(is_shut_out(&mut client), "after {wrong}");
    }
    assert!(!is_shut_out(&mut logged_in(&node, admin)));
}

pub fn a_token_may_only_do_what_its_role_allows(mode: Mode) {
    let node = Node::with_tokens(mode);
    let [mut writer, mut reader] = ["read-write", "read-only"].map(|role| logged_in(&node, json!({"role": role})));
    assert_eq!(writer.create_topic(1), Ok(()));
    assert_eq!(writer.produce(&[record("allowed")]), Ok(0));
    assert_eq!(writer.delete_topic(), Err(code::TOPIC_AUTHORIZATION_FAILED));

    assert_eq!(reader.produce(&[record("forbidden")]), Err(code::TOPIC_AUTHORIZATION_FAILED));
    assert_eq!(reader.fetch(0, 0), Err(code::TOPIC_AUTHORIZATION_FAILED));
    assert_eq!(reader.commit(&Member::outside("billing"), 1), Err(code::GROUP_AUTHORIZATION_FAILED));
    reader.topic = "forbidden";
    assert_eq!(reader.create_topic(1), Err(code::TOPIC_AUTHORIZATION_FAILED));
    assert_eq!(reader.topics().len(), 1);
    assert_eq!((writer.values(), writer.committed("billing")), (vec!["allowed".into()], Ok(-1)));
}

pub fn tenants_share_no_topics_records_or_offsets(mode: Mode) {
    let node = Node::with_tokens(mode);
    let tenants = ["6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab", "7f2c1f0a-3a5e-4a8c-9d2e-0123456789ab"];
    let [mut one, mut other] = tenants.map(|tenant| logged_in(&node, json!({"role": "admin", "tenant_id": tenant})));
    assert_eq!(one.create_topic(1), Ok(()));
    assert_eq!(one.produce(&[record("secret")]), Ok(0));
    let member = one.join_alone("billing");
    assert_eq!(one.commit(&member, 1), Ok(()));

    assert_eq!(other.topics(), []);
    assert_eq!(other.fetch(0, 0), Err(code::UNKNOWN_TOPIC_OR_PARTITION));
    assert_eq!(other.heartbeat(&member), Err(code::UNKNOWN_MEMBER_ID));
    assert_eq!(other.create_topic(1), Ok(()));
    assert_eq!(other.produce(&[record("own")]), Ok(0));
    assert_eq!((other.values(), other.committed("billing")), (vec!["own".into()], Ok(-1)));
    assert_eq!(one.values(), ["secret"]);
}
