//! The table of users and rules, against a model that reads every rule for every question.

use std::{collections::BTreeSet, net::IpAddr, rc::Rc, sync::Arc};

use queen_auth::*;
use queen_ids::TenantId;
use queen_testing::{Random, is_one_seed, seeds};

const TENANT: TenantId = TenantId::DEFAULT;
const OTHER: TenantId = TenantId([7; 16]);
const NOW_S: u64 = 1_800_000_000;
const OPERATOR_KEY: &str = "the key of the first administrator";

/// A shard, and a store that keeps the latest change of each entry.
struct Broker {
    users: Rc<Users>,
    authenticator: Authenticator,
    stored: std::collections::BTreeMap<(TenantId, [u8; 32]), String>,
}

impl Broker {
    fn new() -> Self {
        let users = Users::new(UsersConfig::new(Some(&Secret::new(OPERATOR_KEY))));
        users.set(Arc::default());
        Self { authenticator: Authenticator::without_jwt().with_users(Some(users.clone())), users, stored: [].into() }
    }

    fn edit_as(&mut self, tenant: TenantId, by_operator: bool, edit: Edit) -> Result<Edited, EditError> {
        let mut table = Table::clone(&self.users.table());
        let Plan { changes, mut outcomes } = table.plan(tenant, by_operator, &[edit]);
        self.stored.extend(changes.iter().map(|change| ((tenant, change.entry()), change.to_json())));
        table.apply(tenant, table.version(tenant) + 1, &changes);
        self.users.set(table.into());
        outcomes.remove(0)
    }

    fn edit(&mut self, edit: Edit) -> Edited {
        self.edit_as(TENANT, true, edit).unwrap()
    }

    fn add_user(&mut self, tenant: TenantId, name: &str, expires_s: Option<u64>) -> String {
        let (key, text) = ApiKey::new(tenant, [self.stored.len() as u8; 40], NOW_S, expires_s);
        for edit in [Edit::AddUser(name.into()), Edit::AddKey(name.into(), key)] {
            self.edit_as(tenant, true, edit).unwrap();
        }
        text
    }

    fn log_in(&mut self, key: &str, tenant: TenantId) -> Result<Principal, Denial> {
        Ok(self.users.principal(self.authenticator.authenticate(Some(key.as_bytes()), NOW_S)?, tenant, None))
    }

    /// The table of a broker that reads the store now.
    fn reloaded(&self) -> Table {
        let mut table = Table::default();
        for ((tenant, _), json) in &self.stored {
            table.apply(*tenant, 1, &[Change::from_json(json).unwrap()]);
        }
        table
    }
}

fn rule(permission: Permission, user: &str, operation: Operation, pattern: Pattern, name: &str) -> Rule {
    let (resource_type, principal) = (ResourceType::Topic, format!("User:{user}"));
    Rule { resource_type, pattern, name: name.into(), principal, host: "*".into(), operation, permission }
}

fn allow(user: &str, operation: Operation, name: &str) -> Edit {
    Edit::AddRule(rule(Permission::Allow, user, operation, Pattern::Literal, name))
}

const NAMES: [&str; 10] = ["a", "ab", "abc", "b", "é", "éa", "*", "$k", "$kv/n/", "$kv/n/k"];
const HOSTS: [&str; 6] = ["*", "*", "*", "0:0:0:0:0:0:0:1", "10.0.0.1", "localhost"];

fn random_rule(random: &mut Random) -> Rule {
    use Operation::*;
    Rule {
        resource_type: random.pick(&[ResourceType::Topic, ResourceType::Topic, ResourceType::Group]),
        pattern: random.pick(Pattern::ALL),
        name: random.pick(&NAMES).into(),
        principal: random.pick(&["User:ann", "User:ann", "User:bob", "User:*", "Group:ann", "User:"]).into(),
        host: random.pick(&HOSTS).into(),
        operation: random.pick(&[All, Read, Write, Write, Describe, AlterConfigs, DescribeConfigs]),
        permission: random.pick(&[Permission::Allow, Permission::Allow, Permission::Deny]),
    }
}

fn model_allows(rules: &BTreeSet<Rule>, host: Option<IpAddr>, operation: Operation, resource: Resource<'_>) -> bool {
    use Operation::*;
    let (name, is_key) = (resource.name(), matches!(resource, Resource::Key(..)));
    let about = rules.iter().filter(|rule| {
        let has_name = match rule.pattern {
            Pattern::Literal => rule.name == name || rule.name == "*",
            Pattern::Prefixed => name.starts_with(&rule.name),
        };
        let is_for_keys = rule.resource_type == ResourceType::Topic && rule.name.starts_with("$kv/");
        let has_host = rule.host == "*" || host.is_some_and(|host| rule.host.parse() == Ok(host.to_canonical()));
        let has_principal = ["User:ann", "User:*"].contains(&&*rule.principal);
        rule.resource_type == resource.resource_type() && has_name && is_for_keys == is_key && has_host && has_principal
    });
    let (allowing, denying): (Vec<&Rule>, Vec<&Rule>) = about.partition(|rule| rule.permission == Permission::Allow);
    let enough: &[_] = match operation {
        Describe => &[All, Describe, Read, Write, Delete, Alter],
        DescribeConfigs => &[All, DescribeConfigs, AlterConfigs],
        _ => &[All, operation],
    };
    denying.iter().all(|rule| ![All, operation].contains(&rule.operation))
        && allowing.iter().any(|rule| enough.contains(&rule.operation))
}

#[test]
fn verdicts_are_those_of_the_model_after_any_edits_and_after_a_reload() {
    let mut counts = [0; 2];
    for seed in seeds(40) {
        let (mut random, mut broker, mut rules) = (Random::new(seed), Broker::new(), BTreeSet::new());
        for _ in 0..random.within(1..=40) {
            let rule = random_rule(&mut random);
            if random.one_in(5) {
                let filter =
                    RuleFilter { name: Some(rule.name), principal: Some(rule.principal), ..Default::default() };
                let expected: Vec<_> = rules.extract_if(.., |rule| filter.matches(rule)).collect();
                assert_eq!(broker.edit(Edit::RemoveRules(filter)).removed, expected, "seed {seed}");
            } else {
                rules.insert(rule.clone());
                broker.edit(Edit::AddRule(rule));
            }
        }
        for table in [Table::clone(&broker.users.table()), broker.reloaded()] {
            assert_eq!(table.tenant(TENANT).map_or(0, TenantTable::rule_count), rules.len(), "seed {seed}");
            let host = random.pick(&[None, Some("::1"), Some("::ffff:10.0.0.1")]).map(|host| host.parse().unwrap());
            let rights = table.rights_of(TENANT, "ann", host);
            let named = NAMES.iter().flat_map(|name| [Resource::Topic(name), Resource::Group(name)]);
            for resource in named.chain([Resource::Key("n", "k"), Resource::Key("n", "j"), Resource::Key("m", "k")]) {
                for &operation in Operation::ALL {
                    let expected = model_allows(&rules, host, operation, resource);
                    assert_eq!(
                        rights.allows(Access::Read, operation, resource),
                        expected,
                        "seed {seed}: {operation} {resource}"
                    );
                    counts[usize::from(expected)] += 1;
                }
            }
            // No rule has a name with an x, so these stand for all other names.
            let topics: Vec<_> =
                NAMES.iter().flat_map(|name| [name.to_string(), format!("{name}x")]).chain(["x".into()]).collect();
            let mut writable =
                topics.iter().map(|topic| model_allows(&rules, host, Operation::Write, Resource::Topic(topic)));
            let all = rights.allows_all(Access::Push, Operation::Write, ResourceType::Topic);
            assert_eq!(all, writable.clone().all(|is_writable| is_writable), "seed {seed}");
            assert_eq!(rights.may_write_some_topic(), writable.any(|is_writable| is_writable), "seed {seed}");
        }
    }
    assert!(is_one_seed() || counts.iter().all(|count| *count > 1000), "{counts:?}");
}

#[test]
fn a_deny_beats_a_role_but_not_an_operator() {
    let mut broker = Broker::new();
    let key = broker.add_user(TENANT, "ann", None);
    let ann = broker.log_in(&key, TENANT).unwrap();
    let writes = |queue| ann.allows(Access::Push, Operation::Write, Resource::Topic(queue));
    assert!(!writes("a") && !ann.allows(Access::Open, Operation::Describe, Resource::Topic("a")));
    broker.edit(Edit::SetRoles("ann".into(), Roles::from_names(["write-only"])));
    broker.edit(Edit::AddRule(rule(Permission::Deny, "*", Operation::All, Pattern::Prefixed, "b")));
    assert_eq!([writes("a"), writes("bc")], [true, false]);
    broker.edit(Edit::SetRoles("ann".into(), Roles::from_names(["admin"])));
    assert!(writes("bc"));
}

#[test]
fn a_principal_may_do_nothing_once_its_credential_is_gone_even_if_its_name_comes_back() {
    let mut broker = Broker::new();
    let key = broker.add_user(TENANT, "ann", None);
    let set_password = |password| {
        Edit::SetScram("ann".into(), ScramCredential::of_password(ScramMechanism::Sha256, b"salt", password))
    };
    broker.edit(set_password("first"));
    broker.edit(allow("ann", Operation::Read, "a"));
    let by_key = broker.log_in(&key, TENANT).unwrap();
    let identity =
        Users::of_password(TENANT, broker.users.table().user(TENANT, "ann").unwrap(), ScramMechanism::Sha256);
    let by_password = broker.users.principal(identity.into(), TENANT, None);
    let reads = || [&by_key, &by_password].map(|it| it.allows(Access::Read, Operation::Read, Resource::Topic("a")));
    broker.edit(set_password("second"));
    assert_eq!(reads(), [true, true]);
    broker.edit(Edit::RemoveKey("ann".into(), KeyId::parse(&key[6..22]).unwrap()));
    assert_eq!(reads(), [false, true]);
    assert_eq!(broker.log_in(&key, TENANT).unwrap_err(), Refusal::UnknownApiKey.into());
    broker.edit(Edit::RemoveUser("ann".into()));
    broker.edit(set_password("second"));
    assert!(reads() == [false, false] && by_password.is_revoked());
}

#[test]
fn only_the_whole_key_works_until_it_expires_and_only_in_its_tenant() {
    let mut broker = Broker::new();
    let (key, expired) = (broker.add_user(OTHER, "ann", Some(NOW_S + 1)), broker.add_user(OTHER, "bob", Some(NOW_S)));
    broker.edit(allow("*", Operation::Read, "a"));
    assert_eq!(broker.log_in(&key, OTHER).unwrap().identity().tenant, TenantClaim::Is(OTHER));
    assert!(!broker.log_in(&key, TENANT).unwrap().allows(Access::Read, Operation::Read, Resource::Topic("a")));
    assert_eq!(broker.log_in(&expired, OTHER).unwrap_err(), Refusal::Expired.into());
    assert!(broker.authenticator.authenticate(Some(key.as_bytes()), NOW_S + 1).is_err(), "it is cached by now");
    for at in 0..key.len() {
        let mut wrong = key.clone().into_bytes();
        wrong[at] = if wrong[at] == b'1' { b'2' } else { b'1' };
        assert!(broker.log_in(str::from_utf8(&wrong).unwrap(), OTHER).is_err());
        assert!(broker.log_in(&key[..at], OTHER).is_err());
    }
    assert!(broker.stored.values().all(|json| !json.contains(&key[key.len() - 20..])));
}

#[test]
fn before_the_store_is_read_only_an_operator_may_do_anything() {
    let users = Users::new(UsersConfig::new(Some(&Secret::new(OPERATOR_KEY))));
    let mut authenticator = Authenticator::without_jwt().with_users(Some(users.clone()));
    let reads =
        |identity| users.principal(identity, TENANT, None).allows(Access::Read, Operation::Read, Resource::Topic("a"));
    assert!(reads(authenticator.authenticate(Some(OPERATOR_KEY.as_bytes()), NOW_S).unwrap()));
    assert!(!reads(Identity::unlisted(Some("ann"), Roles::from_names(["read-write"])).into()));
    assert_eq!(authenticator.authenticate(Some(b"queen_any"), NOW_S), Err(Denial::UsersUnknown));
}

#[test]
fn only_an_operator_makes_or_changes_an_operator() {
    let mut broker = Broker::new();
    let admin = |name: &str| Edit::SetRoles(name.into(), Roles::from_names(["admin"]));
    for (tenant, name) in [(TENANT, "root"), (TENANT, "ann"), (OTHER, "ann")] {
        broker.add_user(tenant, name, None);
    }
    broker.edit(admin("root"));
    let password = ScramCredential::of_salted_password(ScramMechanism::Sha512, 4096, b"salt", b"salted");
    let demotion = Edit::SetRoles("root".into(), Roles::NONE);
    for edit in [admin("ann"), demotion, Edit::RemoveUser("root".into()), Edit::SetScram("root".into(), password)] {
        assert!(matches!(broker.edit_as(TENANT, false, edit), Err(EditError::NeedsOperator(_))));
    }
    assert!(broker.edit_as(OTHER, false, admin("ann")).is_ok(), "that is an admin of its tenant alone");
}

#[test]
fn a_subject_belongs_to_one_user_and_an_unlisted_one_gets_no_roles() {
    let mut broker = Broker::new();
    let subjects = |name: &str| Edit::SetSubjects(name.into(), vec!["CN=ann".into()]);
    for (tenant, name) in [(TENANT, "CN=bob"), (OTHER, "ann")] {
        broker.add_user(tenant, name, None);
    }
    assert!(matches!(broker.edit_as(OTHER, false, subjects("ann")), Err(EditError::NeedsOperator(_))));
    broker.edit_as(OTHER, true, subjects("ann")).unwrap();
    assert!(matches!(broker.edit_as(TENANT, true, subjects("CN=bob")), Err(EditError::Exists(_))));
    assert_eq!(broker.users.of_certificate("CN=ann").unwrap().tenant, TenantClaim::Is(OTHER));
    broker.edit(Edit::SetRoles("CN=bob".into(), Roles::from_names(["admin"])));
    let bob = broker.users.principal(broker.users.of_certificate("CN=bob").unwrap().into(), TENANT, None);
    assert!(!bob.has_role(Access::Read));
}

#[test]
fn the_most_specific_quota_applies_and_a_default_gives_each_its_own_meter() {
    let mut broker = Broker::new();
    let name = |name: &str| match name {
        "" => QuotaName::Absent,
        "*" => QuotaName::Default,
        name => QuotaName::Named(name.into()),
    };
    let users = broker.users.clone();
    let quota = |user, flow| {
        users.principal(Identity::unlisted(Some(user), Roles::NONE).into(), TENANT, None).quota(flow, "app")
    };
    let weakest_first =
        [("", "*"), ("", "app"), ("*", ""), ("*", "*"), ("*", "app"), ("ann", ""), ("ann", "*"), ("ann", "app")];
    for (rate, (user, client_id)) in (1000..).zip(weakest_first) {
        broker.edit(Edit::SetRate(
            QuotaEntity { user: name(user), client_id: name(client_id) },
            Flow::Produce,
            Some(rate),
        ));
        assert_eq!(quota("ann", Flow::Produce).unwrap().bytes_per_s, rate);
    }
    assert!(quota("ann", Flow::Consume).is_none());
    let charge = |user, bytes, now_ms| quota(user, Flow::Produce).unwrap().charge(bytes, now_ms);
    assert_eq!([charge("bob", 1004, 5000), charge("bob", 2008, 5000), charge("cy", 1004, 5000)], [0, 2000, 0]);
    assert_eq!([charge("bob", 0, 6500), charge("bob", 0, 7000)], [500, 0]);
}
