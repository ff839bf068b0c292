//! The parameters and members that the routes for users, rules and client quotas take.

use super::{Field, Kind, field, required};

pub(crate) const RESOURCE_TYPES: &[&str] = &["topic", "group", "cluster", "transactionalId"];
pub(crate) const PATTERNS: &[&str] = &["literal", "prefixed"];
pub(crate) const PERMISSIONS: &[&str] = &["allow", "deny"];
pub(crate) const OPERATIONS: &[&str] = &[
    "all",
    "read",
    "write",
    "create",
    "delete",
    "alter",
    "describe",
    "clusterAction",
    "describeConfigs",
    "alterConfigs",
    "idempotentWrite",
];

const LIMIT: Field =
    field("limit", Kind::Integer(1), "The maximum number of rows; 1,000 by default, and 10,000 at most.");
const ROLES: Field =
    field("roles", Kind::Texts, "What it may do without a rule: `read-only`, `write-only`, `read-write` or `admin`.");
const PASSWORD: Field = field("password", Kind::Any, "Its password for both kinds of SCRAM, or null for none.");
const SUBJECTS: Field =
    field("subjects", Kind::Texts, "The subjects of its client certificates, as in `CN=ann,O=shop`.");
const TTL: Field = field("ttlSeconds", Kind::Integer(1), "For how long the API key works; for ever by default.");

pub(crate) const USERS: &[Field] = &[field("after", Kind::Text, "`next` of the previous page."), LIMIT];
pub(crate) const USER: &[Field] = &[ROLES, PASSWORD, SUBJECTS];
pub(crate) const NEW_USER: &[Field] = &[
    required("name", Kind::Text, "Its name, of at most 255 bytes."),
    ROLES,
    PASSWORD,
    SUBJECTS,
    field(
        "apiKey",
        Kind::Boolean,
        "Whether it gets an API key. By default it does, unless it gets another credential.",
    ),
    TTL,
];
pub(crate) const API_KEY: &[Field] = &[TTL];

pub(crate) const RULES: &[Field] = &[required(
    "rules",
    Kind::Objects(&[
        required("principal", Kind::Text, "`User:NAME`, or `User:*` for everybody."),
        required("operation", Kind::Word(OPERATIONS), "What the rule is about."),
        field("resourceType", Kind::Word(RESOURCE_TYPES), "`topic` by default."),
        field("name", Kind::Text, "The resource's name, or `*` for all. A cluster needs none."),
        field("pattern", Kind::Word(PATTERNS), "`literal` by default."),
        field("permission", Kind::Word(PERMISSIONS), "`allow` by default."),
        field("host", Kind::Text, "The client's IP address; `*` by default."),
    ]),
    "At most 10,000.",
)];

const FILTER: [Field; 7] = [
    field("principal", Kind::Text, "Only rules with exactly this principal."),
    field("operation", Kind::Word(OPERATIONS), "Only those with this operation."),
    field("resourceType", Kind::Word(RESOURCE_TYPES), "Only those for this type."),
    field("name", Kind::Text, "Only those with exactly this name."),
    field(
        "pattern",
        Kind::Word(&["literal", "prefixed", "match"]),
        "With `match`: all rules that apply to `name`. If that is not given, all rules.",
    ),
    field("permission", Kind::Word(PERMISSIONS), "Only those that allow, or deny."),
    field("host", Kind::Text, "Only those with exactly this host."),
];
pub(crate) const RULE_FILTER: &[Field] = &FILTER;
const OFFSET: Field = field("offset", Kind::Integer(0), "How many to skip.");
pub(crate) const RULE_LIST: &[Field] =
    &[FILTER[0], FILTER[1], FILTER[2], FILTER[3], FILTER[4], FILTER[5], FILTER[6], LIMIT, OFFSET];

pub(crate) const WHY: &[Field] = &[
    required("user", Kind::Text, "The name after `User:`."),
    required("operation", Kind::Word(OPERATIONS), "What it wants to do."),
    field("resourceType", Kind::Word(RESOURCE_TYPES), "`topic` by default."),
    field("name", Kind::Text, "The resource's name. A cluster needs none."),
    field("host", Kind::Text, "The IP address that it comes from. Without one, no rule for a host applies."),
];

pub(crate) const CLIENT_QUOTA: &[Field] = &[
    field("user", Kind::Text, "The user, or `*` for each user without that rate in a quota of its own."),
    field("clientId", Kind::Text, "Kafka's `client.id`, or `*` for each without that rate in a quota of its own."),
    field("producerByteRate", Kind::Integer(1), "Bytes per second to each broker."),
    field("consumerByteRate", Kind::Integer(1), "Bytes per second from each broker."),
];

pub(crate) const AUTH_CHECK: &[Field] = &[
    field(
        "resources",
        Kind::Objects(&[
            required("resourceType", Kind::Word(RESOURCE_TYPES), "Its type."),
            field("name", Kind::Text, "Its name. Only the cluster needs none."),
        ]),
        "What the caller asks about; 1,000 at most.",
    ),
    field(
        "tokenSha256",
        Kind::Text,
        "The SHA-256 of the caller's token, in lower-case hexadecimal digits, for `isToken`.",
    ),
];
