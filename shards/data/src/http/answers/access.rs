//! The answers of the routes of users, rules and client quotas.

use super::shape::{
    Entry::{self, AllOf},
    Kind::{self, Boolean, Count, Is, List, OrNull, Text, Time, Uuid, Word},
    always, maybe, shape,
};
use crate::http::fields::{OPERATIONS, PATTERNS, PERMISSIONS, RESOURCE_TYPES};

const KEY_ID: Entry = always("id", Text, "The 16 digits after `queen_` in the key.");
const KEY_MEMBERS: &[Entry] = &[
    KEY_ID,
    always("createdAt", Time, "When it was made."),
    always("expiresAt", OrNull(&Time), "When it stops working. Null for never."),
];

const KEY: Kind = shape("ApiKey", "An API key, without its secret.", KEY_MEMBERS);

const SCRAM: Kind = shape(
    "ScramCredential",
    "A password for one mechanism.",
    &[
        always("mechanism", Word(&["SCRAM-SHA-256", "SCRAM-SHA-512"]), "The mechanism."),
        always("iterations", Count, "How often a client hashes the password."),
    ],
);

const ROLES: Entry = always("roles", List(&Text), "The user's roles, the strongest first.");
const USER_MEMBERS: &[Entry] = &[
    always("name", Text, "Its name."),
    ROLES,
    always("keys", List(&KEY), "Its API keys."),
    always("scram", List(&SCRAM), "Empty if it has no password."),
    always("subjects", List(&Text), "The subjects of its client certificates."),
];

pub(crate) const USER: Kind = shape("User", "A stored user.", USER_MEMBERS);

pub(crate) const USERS: Kind = shape(
    "UserPage",
    "Stored users.",
    &[
        always("users", List(&USER), "In byte order of their names."),
        always("next", OrNull(&Text), "The `after` of the next page, if there is one."),
    ],
);

pub(crate) const NEW_USER: Kind = shape(
    "NewUser",
    "A user that was added.",
    &[AllOf(USER_MEMBERS), always("apiKey", OrNull(&Text), "Its API key, if it got one. It is never shown again.")],
);

pub(crate) const USER_DELETED: Kind = shape(
    "UserDeleted",
    "A user that was removed.",
    &[
        always("name", Text, "Its name."),
        always("deleted", Is(true), "Always true."),
        always("rules", Count, "How many rules still name it. They apply to the next user or token of that name."),
    ],
);

pub(crate) const NEW_KEY: Kind = shape(
    "NewApiKey",
    "An API key that was added.",
    &[AllOf(KEY_MEMBERS), always("apiKey", Text, "The key. It is never shown again.")],
);

pub(crate) const KEY_DELETED: Kind =
    shape("ApiKeyDeleted", "An API key that was removed.", &[KEY_ID, always("deleted", Is(true), "Always true.")]);

const RULE: Kind = shape(
    "Rule",
    "Allows or denies an operation on some resources to a principal.",
    &[
        always("resourceType", Word(RESOURCE_TYPES), "The type of the resources."),
        always("pattern", Word(PATTERNS), "Whether `name` is their whole name, or its beginning."),
        always("name", Text, "As a literal, `*` matches all."),
        always("principal", Text, "`User:NAME`, or `User:*` for everybody."),
        always("host", Text, "The client's IP address, or `*`."),
        always("operation", Word(OPERATIONS), "What the rule is about."),
        always("permission", Word(PERMISSIONS), "A rule that denies wins over all that allow."),
    ],
);

pub(crate) const RULES: Kind = shape(
    "Rules",
    "The rules that were asked for, added or removed.",
    &[
        always("rules", List(&RULE), "At most 10,000 of them."),
        always("total", Count, "How many there are."),
        maybe("warnings", List(&Text), "About added or listed rules that match less than they seem to. At most 100."),
    ],
);

pub(crate) const WHY: Kind = shape(
    "Verdict",
    "Whether a user may do something, and why.",
    &[
        always("allowed", Boolean, "Whether it may."),
        always("reason", Word(&["operator", "role", "rule", "nothing"]), "What decides."),
        always("roleAllowsSome", Boolean, "Whether a role allows a few such requests, although it does not allow all."),
        always("rule", OrNull(&RULE), "The rule that decides, if one does."),
        ROLES,
        always("userExists", Boolean, "Whether it is a stored user. A token of that name brings its own roles."),
    ],
);

pub(crate) const QUOTA: Kind = shape(
    "ClientQuota",
    "Byte rates for a user, a client id, or both.",
    &[
        always("user", OrNull(&Text), "`*` is the default for each user. With null, all users share the quota."),
        always("clientId", OrNull(&Text), "The same for Kafka's `client.id`."),
        always("producerByteRate", OrNull(&Count), "Bytes per second to each broker. Null for no limit."),
        always("consumerByteRate", OrNull(&Count), "Bytes per second from each broker. Null for no limit."),
    ],
);

pub(crate) const QUOTAS: Kind = shape(
    "ClientQuotas",
    "A tenant's client quotas.",
    &[always("quotas", List(&QUOTA), "By user, then by client id.")],
);

const ON_RESOURCE: Kind = shape(
    "ResourceRights",
    "What the caller may do with a resource. Its roles decide about the operations that are in neither list.",
    &[
        always("allowed", List(&Word(OPERATIONS)), "What it may do in any case."),
        always("denied", List(&Word(OPERATIONS)), "What a rule denies."),
    ],
);

pub(crate) const CHECKED: Kind = shape(
    "CallerRights",
    "What the caller may do.",
    &[
        always("users", Boolean, "Whether the broker has users. Without them, there is no other member."),
        maybe("user", OrNull(&Text), "The caller's name."),
        maybe("tenant", Uuid, "The tenant that it acts for."),
        maybe("roles", List(&Text), "Its roles, with those that they include."),
        maybe(
            "isToken",
            OrNull(&Boolean),
            "Whether `tokenSha256` is that of its token. A proxy may have replaced that.",
        ),
        maybe("hasHostRules", Boolean, "Whether one of its rules is for a host."),
        maybe("mayWriteSomeTopic", OrNull(&Boolean), "Null unless the cluster is among the resources."),
        maybe("mayDescribeAllTopics", OrNull(&Boolean), "The same."),
        maybe("resources", List(&ON_RESOURCE), "One for each in the request, in order."),
    ],
);
