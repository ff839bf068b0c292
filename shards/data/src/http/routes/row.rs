//! What the table says about a route.

use queen_auth::Access;
use queen_wire::http::Method;

use super::rights::{self, Right};
use crate::http::{
    answers::{Body, shape::Kind},
    fields::Field,
};

/// The methods that a route allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Methods {
    /// GET alone, for a route that changes something.
    Get,
    /// GET and HEAD, for a route that only reads.
    Read,
    Post,
    Put,
    Delete,
}

impl Methods {
    pub(super) fn allow(self, method: Method) -> bool {
        match self {
            Self::Get => method == Method::Get,
            Self::Read => matches!(method, Method::Get | Method::Head),
            Self::Post => method == Method::Post,
            Self::Put => method == Method::Put,
            Self::Delete => method == Method::Delete,
        }
    }

    /// The methods as in the header `Allow`.
    pub(super) const fn names(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Read => "GET, HEAD",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Delete => "DELETE",
        }
    }
}

/// The part of the API that a route belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Surface {
    /// Ephemeral queues. The kill switch and the tenants' grants apply to these routes.
    Ephemeral,
    /// Durable queues.
    Durable,
    /// A tenant's users, rules and client quotas.
    Users,
    /// The caller's identity, and the switches and grants that operators set.
    System,
    /// The node itself. These routes have no tenant. If there are tenants, totals over all of them are for operators
    /// only.
    Node,
}

impl Surface {
    /// Whether its routes are about resources of a tenant, on which rules decide.
    pub(crate) fn has_resources(self) -> bool {
        matches!(self, Self::Ephemeral | Self::Durable | Self::Users)
    }
}

/// What the audit log has of a route's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audit {
    No,
    /// Only the locks that a request breaks.
    LockBreaks,
    /// One line, with the beginning of the body.
    Line,
    /// As many lines as the body takes, because it lists what is changed.
    WholeBody,
    /// The same for the body of a user, without its password.
    User,
}

/// The client quotas that a route's messages count towards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quota {
    No,
    Produce,
    Consume,
    Both,
}

/// What is special about a few routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tag {
    /// It only pushes, so a later change of the rules does not concern it.
    OnlyPushes,
    /// It changes nothing that cannot be undone, although its role may write.
    Undoable,
    /// It is ephemeral, but waits for the store.
    Declares,
    /// It has a body, but its path names the queue.
    QueueInPath,
    /// It answers 304 if `If-None-Match` has its `etag`.
    Etag,
    /// It is a write that obeys `If-Match` and `If-None-Match`.
    Conditional,
    /// It refuses unknown members, so a body that it accepts has no stray password.
    StrictBody,
    /// It needs no token, whatever the settings say.
    NoToken,
    /// It is a report that names queues to callers who may see them.
    NamesQueues,
    /// The live page requests it.
    OfPage,
}

/// A row of the table.
pub(crate) struct Row {
    /// The name in logs and metrics.
    pub(crate) name: &'static str,
    pub(super) methods: Methods,
    /// Variable segments begin with a colon. The last one may begin with an asterisk: it takes the rest of the path, with
    /// its slashes. Empty if the route has no path of its own: the handler of another route chooses it.
    pub(crate) paths: &'static [&'static str],
    /// The role that allows it without any rule.
    pub(crate) access: Access,
    /// What allows it without that role. Empty if only the role does.
    pub(crate) rights: &'static [Right],
    /// The same in words, where there is more to say than the types do.
    pub(super) rights_text: Option<&'static str>,
    pub(crate) audit: Audit,
    pub(crate) quota: Quota,
    pub(super) tags: &'static [Tag],
    /// The name of its requests that wait, if they can.
    pub(super) waiting_name: Option<&'static str>,
    pub(crate) surface: Surface,
    /// What it does: the lines of its doc comment.
    pub(crate) summary: &'static [&'static str],
    /// Its query parameters.
    pub(crate) query: &'static [Field],
    /// The members of its body. Empty if it has none.
    pub(crate) body: &'static [Field],
    /// Its successful responses: status and example.
    pub(crate) examples: &'static [(u16, &'static str)],
    pub(crate) answer: Body,
    /// The statuses at which its errors have other members than usual, and their body.
    pub(crate) own_errors: Option<(&'static [u16], &'static Kind)>,
}

impl Row {
    /// That of requests without a route.
    pub(super) const NONE: Self = Self {
        name: "none",
        methods: Methods::Read,
        paths: &[],
        access: Access::Open,
        rights: &[],
        rights_text: None,
        audit: Audit::No,
        quota: Quota::No,
        tags: &[],
        waiting_name: None,
        surface: Surface::Node,
        summary: &[],
        query: &[],
        body: &[],
        examples: &[],
        answer: Body::Text(&[]),
        own_errors: None,
    };

    /// Its rights for the reference. `None` if only a role allows it.
    pub(crate) fn rights_in_words(&self) -> Option<String> {
        self.rights_text.map(str::to_owned).or_else(|| rights::in_words(self.rights))
    }

    /// The first method that it allows.
    pub(crate) fn method(&self) -> &'static str {
        self.methods.names().split(',').next().unwrap_or_default()
    }
}
