//! The bodies of the key-value routes, and the key operations of a transaction.
//!
//! An operation is read in two steps. The first one finds its members, whatever their order. The second one knows which
//! operation it is, and reads only the members that this operation has.

mod fault;
mod members;
mod op;
mod preconditions;

use self::members::{Members, check_key, check_namespace, wrong};
pub use self::{
    fault::{KeyFault, KeyReason},
    op::{KeyAction, KeyChange, KeyOp},
    preconditions::{Preconditions, Tags},
};
use super::conditions::{self, Comparisons, Misnamed};
use super::operations::{Members as _, Operations, repeated};
use crate::body::{Context, fields};
use crate::json::{self, JsonError};
use crate::target;

/// The longest key or prefix, in bytes of UTF-8.
pub const KEY_BYTES_MAX: usize = 512;

/// The longest value, in bytes of JSON.
pub const VALUE_BYTES_MAX: usize = 65_536;

/// The most operations of a call, and the most keys in them. A transaction may have fewer.
const OPS_MAX: usize = 256;
const KEYS_MAX: usize = 1024;

/// What a route for one key does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyVerb {
    /// GET
    Get,
    /// PUT
    Put,
    /// DELETE
    Delete,
}

/// Reads the body of a call on keys: `{"operations": [operation, …]}`, or the array alone.
///
/// # Errors
/// The first [`KeyFault`]. A value may be nested `depth_max` deep.
pub fn parse_keys(body: &[u8], context: impl Context) -> Result<Vec<KeyOp<'_>>, KeyFault> {
    let (mut misnamed, mut comparisons) = (None, Comparisons::default());
    let read = fields::scan(body, &context, |scanner, depth_max| {
        let mut list = None;
        if scanner.peek() == Some(b'{') {
            fields::members(scanner, depth_max, |scanner, key| {
                let is_list = key.is("operations");
                if is_list {
                    list = KeyList::read(scanner, depth_max)?;
                } else if misnamed.is_none() && comparisons.take() {
                    misnamed = Misnamed::find(key, conditions::OF_WRITE).map(|_| key.as_sent());
                }
                Ok(is_list)
            })?;
        } else {
            list = KeyList::read(scanner, depth_max)?;
        }
        Ok(list)
    });
    let expected = "the body must be an array of operations, or {\"operations\":[…]}";
    let list = read.map_err(not_json)?.ok_or_else(|| KeyFault::new(KeyReason::Body, expected))?;
    if let Some(name) = misnamed {
        let detail = format!("`{name}` has no effect beside `operations`: a condition belongs into its operation");
        return Err(KeyFault::new(KeyReason::Body, detail));
    }
    list.ops(KeyCall::Alone)
}

/// Reads a call on one key, whose namespace and key are in the path, still percent-encoded.
///
/// # Errors
/// As [`parse_keys`]. The body may be empty, unless the verb is PUT.
pub fn parse_key<'a>(
    verb: KeyVerb,
    namespace: &'a str,
    key: &'a str,
    body: &'a [u8],
    context: impl Context,
) -> Result<KeyOp<'a>, KeyFault> {
    let namespace = target::decode_segment(namespace)
        .map_err(|fault| KeyFault::new(KeyReason::Namespace, format!("the namespace in the path {fault}")))?;
    check_namespace(&namespace)?;
    let key = target::decode_segment(key)
        .map_err(|fault| KeyFault::new(KeyReason::Key, format!("the key in the path {fault}")))?;
    check_key("key", &key)?;
    let members = match verb {
        KeyVerb::Get => Members::default(),
        KeyVerb::Delete if json::is_blank(body) => Members::default(),
        KeyVerb::Put | KeyVerb::Delete => {
            let members = fields::scan(body, &context, Members::read).map_err(not_json)?;
            members.ok_or_else(|| KeyFault::new(KeyReason::Body, "the body must be a JSON object"))?
        }
    };
    let in_path = [("op", members.op), ("ns", members.ns), ("namespace", members.namespace), ("key", members.key)];
    if let Some((name, _)) = in_path.into_iter().find(|(_, given)| given.is_some()) {
        let detail = format!("`{name}` is in the path and must not be in the body");
        return Err(KeyFault::new(KeyReason::FieldInPath, detail));
    }
    let action = match verb {
        KeyVerb::Get => KeyAction::Get(key),
        KeyVerb::Put => members.write(key, members.put()?)?,
        KeyVerb::Delete => members.write(key, members.delete()?)?,
    };
    Ok(KeyOp { namespace, action })
}

fn not_json(fault: JsonError) -> KeyFault {
    KeyFault::new(KeyReason::Body, format!("the body is not valid JSON: {fault}"))
}

/// What a list of operations is part of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyCall {
    /// A call on keys.
    Alone,
    /// A transaction.
    Transaction,
}

impl KeyCall {
    /// The most operations, and the most keys in them.
    const fn limits(self) -> (usize, usize) {
        match self {
            Self::Alone => (OPS_MAX, KEYS_MAX),
            Self::Transaction => (64, 256),
        }
    }
}

/// The operations of a call, whose members are found.
pub(super) type KeyList<'a> = Operations<Members<'a>>;

impl<'a> KeyList<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The operations, in order.
    pub(super) fn ops(self, call: KeyCall) -> Result<Vec<KeyOp<'a>>, KeyFault> {
        let (ops_max, keys_max) = call.limits();
        if self.count > ops_max {
            let detail = format!("the call has {} operations, and may have {ops_max}", self.count);
            return Err(KeyFault::new(KeyReason::TooManyOps, detail));
        }
        let mut ops = Vec::with_capacity(self.ops.len());
        for (index, members) in self.ops.into_iter().enumerate() {
            let members = members.ok_or_else(|| wrong("an operation", "an object"));
            ops.push(members.and_then(|members| members.op(call)).map_err(|fault| fault.at(index))?);
        }
        let keys: usize = ops.iter().map(KeyOp::keys).sum();
        if keys > keys_max {
            let detail = format!("the call names more than {keys_max} keys; a read by prefix counts its `limit`");
            return Err(KeyFault::new(KeyReason::TooManyKeys, detail));
        }
        if let Some((_, key)) = repeated(ops.iter().filter_map(KeyOp::written).collect()) {
            let detail = format!("more than one operation writes the key {key:?}");
            return Err(KeyFault::new(KeyReason::DuplicateKey, detail));
        }
        Ok(ops)
    }
}

#[cfg(test)]
mod tests {
    use super::KeyReason::{self, *};
    use super::{KeyAction, KeyChange, KeyOp, KeyVerb, parse_key, parse_keys};

    fn ops(body: &str) -> Result<Vec<KeyOp<'_>>, KeyReason> {
        parse_keys(body.as_bytes(), 8).map_err(|fault| fault.reason)
    }

    /// The change of the only operation, with these members beside `ns` and `key`.
    fn change(members: &'static str) -> Result<KeyChange<'static>, KeyReason> {
        let body: &'static str = format!(r#"[{{"ns":"n","key":"k",{members}}}]"#).leak();
        match ops(body)?.remove(0).action {
            KeyAction::Write { change, required: false, .. } => Ok(change),
            action => panic!("{action:?}"),
        }
    }

    #[test]
    fn an_operation_keeps_its_value_byte_for_byte() {
        let body = r#" {"x":1,"operations":[{"value": {"b" : 1.50,"a":"\u0000"} ,"required":true,"expect":7,"ttlSeconds":60,
            "key":"a/b\u00e9","ns":"n.1","op":"put","later":{}}]} "#;
        let change = KeyChange::Put { value: r#"{"b" : 1.50,"a":"\u0000"}"#, ttl_s: Some(60), expect: Some(7) };
        let action = KeyAction::Write { key: "a/bé".into(), change, required: true };
        assert_eq!(ops(body), Ok(vec![KeyOp { namespace: "n.1".into(), action }]));
        assert_eq!(ops("[]"), Ok(Vec::new()));
        assert_eq!(ops(r#"{"operations":[]}"#), Ok(Vec::new()));
    }

    #[test]
    fn each_operation_has_its_members() {
        assert_eq!(
            change(r#""op":"put","value":null,"forever":true"#),
            Ok(KeyChange::Put { value: "null", ttl_s: None, expect: None })
        );
        assert_eq!(
            change(r#""op":"putIfAbsent","value":1,"ttlSeconds":5,"expect":0"#),
            Ok(KeyChange::PutIfAbsent { value: "1", ttl_s: Some(5) })
        );
        assert_eq!(change(r#""op":"delete""#), Ok(KeyChange::Delete { expect: None }));
        assert_eq!(change(r#""op":"check","expect":0"#), Ok(KeyChange::Check { expect: 0 }));
        assert_eq!(
            change(r#""op":"incr","delta":-1.5,"max":10,"min":null,"forever":true"#),
            Ok(KeyChange::Increment { delta: "-1.5", min: None, max: Some("10"), ttl_s: None })
        );
    }

    #[test]
    fn a_read_by_prefix_clamps_its_limit() {
        for (members, limit, after) in [
            ("", 100, None),
            (r#","limit":0,"after":"""#, 1, None),
            (r#","limit":5000,"after":"pa""#, 1000, Some("pa")),
        ] {
            let body = format!(r#"[{{"op":"getPrefix","ns":"n","prefix":"p"{members}}}]"#);
            let action =
                KeyAction::GetPrefix { prefix: "p".into(), after: after.map(Into::into), limit, keys_only: false };
            assert_eq!(ops(&body), Ok(vec![KeyOp { namespace: "n".into(), action }]));
        }
    }

    #[test]
    fn every_mistake_has_its_reason() {
        let long = "k".repeat(513);
        let value = "1".repeat(65_537);
        for (body, reason) in [
            ("", Body),
            ("{}", Body),
            ("7", Body),
            (r#"{"operations":{}}"#, Body),
            ("[1]", Request),
            ("[{}]", UnknownOp),
            (r#"[{"op":"nothing","ns":"n","key":"k"}]"#, UnknownOp),
            (r#"[{"op":"get","ns":"n","key":"k","tenant":null}]"#, Tenant),
            (r#"[{"op":"get","key":"k"}]"#, Namespace),
            (r#"[{"op":"get","ns":"N","key":"k"}]"#, Namespace),
            (r#"[{"op":"get","ns":".n","key":"k"}]"#, Namespace),
            (r#"[{"op":"get","ns":"n"}]"#, Key),
            (r#"[{"op":"get","ns":"n","key":7}]"#, Key),
            (r#"[{"op":"get","ns":"n","key":"a\u0000"}]"#, Key),
            (r#"[{"op":"get","ns":"n","key":"\ud800"}]"#, Key),
            (&format!(r#"[{{"op":"get","ns":"n","key":"{long}"}}]"#), KeyTooLarge),
            (r#"[{"op":"getMany","ns":"n","keys":"k"}]"#, Request),
            (r#"[{"op":"getMany","ns":"n","keys":["k",""]}]"#, Key),
            (r#"[{"op":"getPrefix","ns":"n","prefix":""}]"#, Prefix),
            (r#"[{"op":"getPrefix","ns":"n","prefix":"p","limit":"x"}]"#, Request),
            (r#"[{"op":"getPrefix","ns":"n","prefix":"p","keysOnly":1}]"#, Request),
            (&format!(r#"[{{"op":"put","ns":"n","key":"k","forever":true,"value":{value}}}]"#), ValueTooLarge),
            (r#"[{"op":"get","ns":"n","key":"k"},{"op":"delete","ns":"n","key":"k","expect":null}]"#, Expect),
        ] {
            assert_eq!(ops(body), Err(reason), "{body:.100}");
        }
        for (members, reason) in [
            (r#""op":"put","forever":true"#, Request),
            (r#""op":"put","value":1"#, Expiry),
            (r#""op":"put","value":1,"forever":false"#, Expiry),
            (r#""op":"put","value":1,"forever":true,"ttlSeconds":1"#, Expiry),
            (r#""op":"put","value":1,"ttlSeconds":0"#, Ttl),
            (r#""op":"put","value":1,"ttlSeconds":1.5"#, Ttl),
            (r#""op":"put","value":1,"ttlSeconds":"1""#, Ttl),
            (r#""op":"put","value":1,"forever":true,"expect":-1"#, Expect),
            (r#""op":"put","value":1,"forever":true,"required":1"#, Request),
            (r#""op":"putIfAbsent","value":1,"forever":true,"expect":7"#, Expect),
            (r#""op":"check""#, Expect),
            (r#""op":"incr","forever":true"#, Request),
            (r#""op":"incr","forever":true,"delta":"1""#, Request),
            (r#""op":"incr","forever":true,"delta":1,"min":[]"#, Request),
            (r#""op":"incr","forever":true,"delta":1,"expect":1"#, Request),
        ] {
            assert_eq!(change(members), Err(reason), "{members}");
        }
    }

    #[test]
    fn a_call_has_limits() {
        let list = |op: &str, count| format!("[{}]", vec![op; count].join(","));
        let get = r#"{"op":"get","ns":"n","key":"k"}"#;
        assert_eq!(ops(&list(get, 256)).map(|ops| ops.len()), Ok(256));
        assert_eq!(ops(&list(get, 257)), Err(TooManyOps));
        let many = |count| format!(r#"[{get},{{"op":"getMany","ns":"n","keys":{}}}]"#, list(r#""k""#, count));
        assert_eq!(ops(&many(1023)).map(|ops| ops.len()), Ok(2));
        assert_eq!(ops(&many(1024)), Err(TooManyKeys));
        let page = r#"{"op":"getPrefix","ns":"n","prefix":"p","limit":1000}"#;
        assert_eq!(ops(&list(page, 2)), Err(TooManyKeys));
    }

    #[test]
    fn a_call_writes_a_key_only_once_but_may_also_read_it() {
        let [get, delete, check] = [r#""get""#, r#""delete""#, r#""check","expect":1"#]
            .map(|op| format!(r#"{{"ns":"n","key":"k","op":{op}}}"#));
        assert_eq!(ops(&format!("[{get},{delete},{check},{get}]")).map(|ops| ops.len()), Ok(4));
        assert_eq!(ops(&format!("[{delete},{get},{delete}]")), Err(DuplicateKey));
        let other = delete.replace(r#""n""#, r#""m""#);
        assert_eq!(ops(&format!("[{delete},{other}]")).map(|ops| ops.len()), Ok(2));
    }

    #[test]
    fn a_route_for_one_key_has_its_name_in_the_path() {
        let call = |verb, key, body: &'static str| {
            parse_key(verb, "n", key, body.as_bytes(), 8).map(|op| op.action).map_err(|fault| fault.reason)
        };
        assert_eq!(call(KeyVerb::Get, "a%2Fb/c+/", "ignored"), Ok(KeyAction::Get("a/b/c+/".into())));
        let change = KeyChange::Delete { expect: None };
        let deletes = Ok(KeyAction::Write { key: "k".into(), change, required: false });
        assert_eq!(call(KeyVerb::Delete, "k", ""), deletes);
        assert_eq!(call(KeyVerb::Delete, "k", "{}"), deletes);
        for (verb, key, body, reason) in [
            (KeyVerb::Get, "%00", "", Key),
            (KeyVerb::Get, "%zz", "", Key),
            (KeyVerb::Put, "k", "", Body),
            (KeyVerb::Put, "k", "[]", Body),
            (KeyVerb::Put, "k", r#"{"value":1}"#, Expiry),
            (KeyVerb::Put, "k", r#"{"value":1,"forever":true,"key":"k"}"#, FieldInPath),
            (KeyVerb::Delete, "k", r#"{"namespace":1}"#, FieldInPath),
        ] {
            assert_eq!(call(verb, key, body), Err(reason), "{key} {body}");
        }
        assert_eq!(parse_key(KeyVerb::Get, "N", "k", b"", 8).map_err(|fault| fault.reason), Err(Namespace));
    }
}
