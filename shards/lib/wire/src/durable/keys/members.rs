//! The members of an operation on keys: which operation has which, and what is valid in them.

use std::borrow::Cow;

use super::{
    KEY_BYTES_MAX, KEYS_MAX, KeyAction, KeyCall, KeyChange, KeyFault, KeyOp, KeyReason, VALUE_BYTES_MAX, not_json,
};
use crate::body::{BodyError, fields};
use crate::durable::SECONDS_MAX;
use crate::durable::conditions::{self, Comparisons, Misnamed};
use crate::durable::operations::{self, text};
use crate::json::{JsonError, Scanner};

/// The longest namespace, in characters.
const NAMESPACE_CHARS_MAX: usize = 64;

/// The number of keys that a read by prefix returns without a `limit`, and the most that it returns.
const PAGE: u32 = 100;
const PAGE_MAX: u32 = 1000;

/// The kind of an operation.
#[derive(Clone, Copy)]
enum Verb {
    Get,
    GetMany,
    GetPrefix,
    Put,
    PutIfAbsent,
    Delete,
    Increment,
    Check,
}

const VERBS: [(&str, Verb); 8] = [
    ("get", Verb::Get),
    ("getMany", Verb::GetMany),
    ("getPrefix", Verb::GetPrefix),
    ("put", Verb::Put),
    ("putIfAbsent", Verb::PutIfAbsent),
    ("delete", Verb::Delete),
    ("incr", Verb::Increment),
    ("check", Verb::Check),
];

/// The members of an operation, as JSON text.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::durable) struct Members<'a> {
    pub(super) op: Option<&'a str>,
    pub(super) ns: Option<&'a str>,
    /// Only an error on the routes for one key.
    pub(super) namespace: Option<&'a str>,
    pub(super) key: Option<&'a str>,
    keys: Option<&'a str>,
    prefix: Option<&'a str>,
    after: Option<&'a str>,
    limit: Option<&'a str>,
    keys_only: Option<&'a str>,
    value: Option<&'a str>,
    ttl: Option<&'a str>,
    forever: Option<&'a str>,
    expect: Option<&'a str>,
    required: Option<&'a str>,
    delta: Option<&'a str>,
    min: Option<&'a str>,
    max: Option<&'a str>,
    tenant: Option<&'a str>,
    /// The first unknown member that looks like a condition of any write, and like a bound of a counter.
    misnamed: Option<Misnamed<'a>>,
    misnamed_bound: Option<Misnamed<'a>>,
}

impl<'a> operations::Members<'a> for Members<'a> {
    const OPS_MAX: usize = super::OPS_MAX;

    /// Keeps members that are null, and notes misnamed conditions.
    fn read(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Option<Self>, JsonError> {
        if scanner.peek() != Some(b'{') {
            return scanner.value(depth_max).map(|_| None);
        }
        let (mut members, mut comparisons) = (Self::default(), Comparisons::default());
        fields::members(scanner, depth_max, |scanner, key| {
            let Some(member) = key.decode().ok().and_then(|name| members.member(name)) else {
                if comparisons.take() {
                    members.misnamed = members.misnamed.or_else(|| Misnamed::find(key, conditions::OF_WRITE));
                    members.misnamed_bound =
                        members.misnamed_bound.or_else(|| Misnamed::find(key, conditions::OF_COUNTER));
                }
                return Ok(false);
            };
            let span = scanner.value(depth_max)?;
            *member = Some(scanner.text(span));
            Ok(true)
        })?;
        Ok(Some(members))
    }

    fn member(&mut self, name: Cow<'a, str>) -> Option<&mut Option<&'a str>> {
        Some(match &*name {
            "op" => &mut self.op,
            "ns" => &mut self.ns,
            "namespace" => &mut self.namespace,
            "key" => &mut self.key,
            "keys" => &mut self.keys,
            "prefix" => &mut self.prefix,
            "after" => &mut self.after,
            "limit" => &mut self.limit,
            "keysOnly" => &mut self.keys_only,
            "value" => &mut self.value,
            "ttlSeconds" => &mut self.ttl,
            "forever" => &mut self.forever,
            "expect" => &mut self.expect,
            "required" => &mut self.required,
            "delta" => &mut self.delta,
            "min" => &mut self.min,
            "max" => &mut self.max,
            "tenant" | "tenantId" | "_tenant" => &mut self.tenant,
            _ => return None,
        })
    }
}

impl<'a> Members<'a> {
    pub(super) fn op(&self, call: KeyCall) -> Result<KeyOp<'a>, KeyFault> {
        let word = self.op.and_then(text).unwrap_or_default();
        let Some((_, verb)) = VERBS.iter().find(|(name, _)| *name == word) else {
            let names = VERBS.map(|(name, _)| name).join(", ");
            return Err(KeyFault::new(KeyReason::UnknownOp, format!("`op` must be one of {names}")));
        };
        if self.tenant.is_some() {
            let detail = "the tenant comes from the request, and an operation cannot name one";
            return Err(KeyFault::new(KeyReason::Tenant, detail));
        }
        if matches!(verb, Verb::GetPrefix) && call == KeyCall::Transaction {
            let detail = "a transaction cannot read by prefix: call POST /api/v1/kv for that";
            return Err(KeyFault::new(KeyReason::PrefixInTransaction, detail));
        }
        let namespace = self.ns.and_then(text).unwrap_or_default();
        check_namespace(&namespace)?;
        let key = || key("key", self.key);
        let action = match verb {
            Verb::Get => KeyAction::Get(key()?),
            Verb::GetMany => KeyAction::GetMany(self.keys()?),
            Verb::GetPrefix => self.get_prefix()?,
            Verb::Put => self.write(key()?, self.put()?)?,
            Verb::PutIfAbsent => self.write(key()?, self.put_if_absent()?)?,
            Verb::Delete => self.write(key()?, self.delete()?)?,
            Verb::Increment => self.write(key()?, self.increment()?)?,
            Verb::Check => self.write(key()?, self.check()?)?,
        };
        if !matches!(action, KeyAction::Write { .. }) && given(self.expect).is_some() {
            let detail = format!("{word} takes no `expect`: the operation check compares a version");
            return Err(KeyFault::new(KeyReason::Condition, detail));
        }
        Ok(KeyOp { namespace, action })
    }

    pub(super) fn write(&self, key: Cow<'a, str>, change: KeyChange<'a>) -> Result<KeyAction<'a>, KeyFault> {
        self.check_conditions(matches!(change, KeyChange::Increment { .. }))?;
        Ok(KeyAction::Write { key, change, required: boolean("required", self.required)? })
    }

    /// Refuses a write with a condition that would have no effect.
    fn check_conditions(&self, is_counter: bool) -> Result<(), KeyFault> {
        let detail = match self.misnamed.or(self.misnamed_bound.filter(|_| is_counter)) {
            Some(misnamed) => BodyError::from(misnamed).to_string(),
            None if is_counter && given(self.limit).is_some() => {
                "incr takes no `limit`: did you mean `max`?".to_owned()
            }
            None if !is_counter && given(self.min).or(given(self.max)).is_some() => {
                "only incr takes `min` and `max`".to_owned()
            }
            None => return Ok(()),
        };
        Err(KeyFault::new(KeyReason::Condition, detail))
    }

    pub(super) fn put(&self) -> Result<KeyChange<'a>, KeyFault> {
        Ok(KeyChange::Put { ttl_s: self.ttl_s()?, value: self.value()?, expect: self.expect()? })
    }

    fn put_if_absent(&self) -> Result<KeyChange<'a>, KeyFault> {
        let (ttl_s, value) = (self.ttl_s()?, self.value()?);
        if self.expect()?.is_some_and(|expect| expect != 0) {
            return Err(KeyFault::new(KeyReason::Expect, "putIfAbsent only takes an `expect` of 0"));
        }
        Ok(KeyChange::PutIfAbsent { value, ttl_s })
    }

    pub(super) fn delete(&self) -> Result<KeyChange<'a>, KeyFault> {
        Ok(KeyChange::Delete { expect: self.expect()? })
    }

    fn increment(&self) -> Result<KeyChange<'a>, KeyFault> {
        let ttl_s = self.ttl_s()?;
        if self.expect.is_some() {
            return Err(KeyFault::new(KeyReason::Request, "incr takes no `expect`"));
        }
        let delta = number("delta", self.delta)?.ok_or_else(|| wrong("`delta`", "a number"))?;
        Ok(KeyChange::Increment { delta, min: number("min", self.min)?, max: number("max", self.max)?, ttl_s })
    }

    fn check(&self) -> Result<KeyChange<'a>, KeyFault> {
        let needed = "check needs `expect`: the version that the key must have, or 0 if it must not exist";
        self.check_conditions(false)?;
        let expect = self.expect()?.ok_or_else(|| KeyFault::new(KeyReason::Expect, needed))?;
        Ok(KeyChange::Check { expect })
    }

    fn keys(&self) -> Result<Vec<Cow<'a, str>>, KeyFault> {
        let wrong = || wrong("`keys`", "an array of strings");
        let list = self.keys.filter(|list| list.starts_with('[')).ok_or_else(wrong)?;
        let (mut keys, mut fault) = (Vec::new(), Ok(()));
        let mut scanner = Scanner::new(list.as_bytes()).map_err(not_json)?;
        let read = scanner.elements(|scanner| {
            let span = scanner.value(u32::MAX)?;
            // One more than allowed is enough to refuse the call.
            if fault.is_ok() && keys.len() <= KEYS_MAX {
                fault = key("keys", Some(scanner.text(span))).map(|key| keys.push(key));
            }
            Ok(())
        });
        read.map_err(not_json)?;
        fault.map(|()| keys)
    }

    fn get_prefix(&self) -> Result<KeyAction<'a>, KeyFault> {
        let prefix = self.prefix.and_then(text).filter(|prefix| !prefix.is_empty());
        let prefix = prefix.ok_or_else(|| KeyFault::new(KeyReason::Prefix, "getPrefix needs a `prefix`"))?;
        check_key("prefix", &prefix)?;
        let after = match given(self.after).filter(|after| *after != "\"\"") {
            None => None,
            after => Some(key("after", after)?),
        };
        let limit = match given(self.limit) {
            None => PAGE,
            Some(limit) => {
                let limit: i64 = limit.parse().map_err(|_| wrong("`limit`", "a whole number"))?;
                limit.clamp(1, PAGE_MAX.into()) as u32
            }
        };
        Ok(KeyAction::GetPrefix { prefix, after, limit, keys_only: boolean("keysOnly", self.keys_only)? })
    }

    fn value(&self) -> Result<&'a str, KeyFault> {
        let value = self.value.ok_or_else(|| wrong("`value`", "any JSON value, and it is missing"))?;
        if value.len() > VALUE_BYTES_MAX {
            let detail = format!("`value` has {} bytes, and may have {VALUE_BYTES_MAX}", value.len());
            return Err(KeyFault::new(KeyReason::ValueTooLarge, detail));
        }
        Ok(value)
    }

    /// The seconds until the key expires, or `None` if it never does. One of both has to be said.
    fn ttl_s(&self) -> Result<Option<u64>, KeyFault> {
        let ttl_s = self.ttl.map(|ttl| {
            let seconds = ttl.parse().ok().filter(|seconds| (1..=SECONDS_MAX).contains(seconds));
            let detail = "`ttlSeconds` must be a whole number from 1 to 2147483647";
            seconds.map(i64::unsigned_abs).ok_or_else(|| KeyFault::new(KeyReason::Ttl, detail))
        });
        let ttl_s = ttl_s.transpose()?;
        if ttl_s.is_some() == boolean("forever", self.forever)? {
            let detail = "say either `ttlSeconds`, or `\"forever\":true` for a key that does not expire";
            return Err(KeyFault::new(KeyReason::Expiry, detail));
        }
        Ok(ttl_s)
    }

    /// The expected version. Null is none: whoever says `expect` wants a check.
    fn expect(&self) -> Result<Option<u64>, KeyFault> {
        let version = |expect: &str| expect.parse::<i64>().ok()?.try_into().ok();
        let detail = "`expect` must be a version, or 0 if the key must not exist";
        let fault = || KeyFault::new(KeyReason::Expect, detail);
        self.expect.map(|expect| version(expect).ok_or_else(fault)).transpose()
    }
}

pub(super) fn wrong(what: &str, expected: &str) -> KeyFault {
    KeyFault::new(KeyReason::Request, format!("{what} must be {expected}"))
}

/// A member that is optional: null is none.
fn given(json: Option<&str>) -> Option<&str> {
    json.filter(|json| *json != "null")
}

fn boolean(name: &str, json: Option<&str>) -> Result<bool, KeyFault> {
    match given(json) {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(_) => Err(wrong(&format!("`{name}`"), "true or false")),
    }
}

fn number<'a>(name: &str, json: Option<&'a str>) -> Result<Option<&'a str>, KeyFault> {
    match given(json) {
        Some(json) if !json.starts_with(|first: char| first == '-' || first.is_ascii_digit()) => {
            Err(wrong(&format!("`{name}`"), "a number"))
        }
        json => Ok(json),
    }
}

fn key<'a>(name: &str, json: Option<&'a str>) -> Result<Cow<'a, str>, KeyFault> {
    let key = json.and_then(text).ok_or_else(|| KeyFault::new(KeyReason::Key, format!("`{name}` must name a key")))?;
    check_key(name, &key)?;
    Ok(key)
}

pub(super) fn check_key(name: &str, key: &str) -> Result<(), KeyFault> {
    if key.is_empty() || key.contains('\0') {
        let detail = format!("`{name}` must have at least one character, and none of them U+0000");
        return Err(KeyFault::new(KeyReason::Key, detail));
    }
    if key.len() > KEY_BYTES_MAX {
        let detail = format!("`{name}` has {} bytes, and may have {KEY_BYTES_MAX}", key.len());
        return Err(KeyFault::new(KeyReason::KeyTooLarge, detail));
    }
    Ok(())
}

pub(super) fn check_namespace(namespace: &str) -> Result<(), KeyFault> {
    let is_alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_valid = namespace.len() <= NAMESPACE_CHARS_MAX
        && namespace.bytes().next().is_some_and(is_alphanumeric)
        && namespace.bytes().all(|byte| is_alphanumeric(byte) || b"._-".contains(&byte));
    if is_valid {
        return Ok(());
    }
    let detail = "a namespace has 1 to 64 characters of a-z, 0-9, `.`, `_` and `-`, and begins with a letter or digit";
    Err(KeyFault::new(KeyReason::Namespace, detail))
}
