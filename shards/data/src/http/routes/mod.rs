//! The routes: their [`table`], and the lookup of a request in it. Requests are served by the table, and the reference is made
//! from it.

mod rights;
mod row;
mod table;

use std::sync::LazyLock;

use hashbrown::HashMap;
use queen_auth::Access;
use queen_wire::http::Method;

pub(crate) use self::{
    rights::Right,
    row::{Audit, Quota, Row, Surface, Tag},
    table::{Route, call_handler},
};
use self::{row::Methods, table::TABLE};

/// For each route, the methods that its path allows, as in the header `Allow`. Several routes may share a path.
static ALLOW: LazyLock<Vec<String>> = LazyLock::new(|| {
    let allowed = |row: &Row| {
        let same_path = TABLE.iter().filter(|other| other.paths == row.paths);
        same_path.map(|other| other.methods.names()).collect::<Vec<_>>().join(", ")
    };
    TABLE.iter().map(allowed).collect()
});

impl Route {
    pub(crate) fn row(self) -> &'static Row {
        &TABLE[self as usize]
    }

    pub(crate) fn has(self, tag: Tag) -> bool {
        self.row().tags.contains(&tag)
    }

    /// The name in logs and metrics.
    pub(crate) fn name(self) -> &'static str {
        self.row().name
    }

    /// The part of the API that the route belongs to.
    pub(crate) fn surface(self) -> Surface {
        self.row().surface
    }

    /// Whether an error may replace a response that is complete already. That is so if the request has changed nothing
    /// that cannot be undone. The node's own reports are never replaced: operators need them most when the node is in
    /// trouble.
    pub(crate) fn allows_late_error(self) -> bool {
        self.has(Tag::Undoable) || self.surface().has_resources() && self.row().access == Access::Read
    }

    /// Whether its request may wait until a queue has something new.
    pub(crate) fn may_wait_for_messages(self) -> bool {
        self.row().waiting_name.is_some() && self != Self::Locks || self == Self::Serve
    }

    /// Whether the time of its requests is mostly a wait that their clients have asked for.
    pub(crate) fn waits_by_wish(self) -> bool {
        self.row().waiting_name == Some(self.name()) || matches!(self, Self::Request | Self::Requests | Self::Serve)
    }

    /// Whether it changes nothing.
    pub(crate) fn only_reads(self) -> bool {
        self.row().methods == Methods::Read
    }

    /// The access level that the route needs, on a broker with or without tenants.
    pub(crate) fn access(self, tenants: bool) -> Access {
        match self.row() {
            Row { surface: Surface::Node, access: Access::Read, .. } if tenants => Access::Admin,
            row => row.access,
        }
    }

    /// The route with the same path that allows the method.
    fn with(self, method: Method) -> Option<Self> {
        let paths = self.row().paths;
        let allows = |route: &&Self| route.row().paths == paths && route.row().methods.allow(method);
        if self.row().methods.allow(method) { Some(self) } else { Self::ALL.iter().find(allows).copied() }
    }
}

/// A path and what it needs, for documentation and tests.
#[derive(Debug, Clone, Copy)]
pub struct RouteLine {
    /// Its first method.
    pub method: &'static str,
    /// Its path. Segments that begin with `:` are variables.
    pub path: &'static str,
    /// The access level that it needs on a broker without tenants. With tenants, routes about the node itself need
    /// [`Access::Admin`] instead of [`Access::Read`].
    pub access: Access,
}

/// Every path, once for each of its routes.
pub fn route_lines() -> impl Iterator<Item = RouteLine> {
    paths().map(|(path, route)| RouteLine { method: route.row().method(), path, access: route.row().access })
}

/// The result of looking up a route.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RouteMatch<'p> {
    /// The route, and the variable segments of the path, not decoded: a queue, a partition, a lease.
    Route { route: Route, segments: [Option<&'p str>; 3] },
    /// The path exists, but allows only other methods.
    WrongMethod { allow: &'static str },
    /// The path does not exist.
    Unknown,
}

impl RouteMatch<'_> {
    pub(crate) fn route(&self) -> Route {
        if let Self::Route { route, .. } = self { *route } else { Route::None }
    }
}

/// Looks up the route of a request. Paths have to match exactly: a trailing slash makes another path.
pub(crate) fn resolve(method: Method, path: &str) -> RouteMatch<'_> {
    let Some((first, segments)) = find(path) else { return RouteMatch::Unknown };
    match first.with(method) {
        Some(route) => RouteMatch::Route { route, segments },
        None => RouteMatch::WrongMethod { allow: &ALLOW[first as usize] },
    }
}

/// The first route of each path without variable segments.
static PLAIN_PATHS: LazyLock<HashMap<&str, Route>> = LazyLock::new(|| {
    let plain = paths().filter(|(path, _)| !path.contains(':'));
    plain.fold(HashMap::new(), |mut routes, (path, route)| {
        routes.entry(path).or_insert(route);
        routes
    })
});

/// The paths with variable segments, in the order of the table.
static PATTERNS: LazyLock<Vec<(&str, Route)>> =
    LazyLock::new(|| paths().filter(|(path, _)| path.contains(':')).collect());

/// Every path with its route.
pub(crate) fn paths() -> impl Iterator<Item = (&'static str, Route)> {
    Route::ALL.iter().flat_map(|route| route.row().paths.iter().map(|path| (*path, *route)))
}

/// The first route of a path, whatever its method, and the variable segments of the path.
fn find(path: &str) -> Option<(Route, [Option<&str>; 3])> {
    if let Some(route) = PLAIN_PATHS.get(path) {
        return Some((*route, [None; 3]));
    }
    PATTERNS.iter().find_map(|(pattern, route)| Some((*route, captures(pattern, path)?)))
}

/// The variable segments of a path that has the form of `pattern`. They are never empty.
fn captures<'p>(pattern: &str, path: &'p str) -> Option<[Option<&'p str>; 3]> {
    let constant = pattern.find(':').unwrap_or(pattern.len());
    let mut rest = Some(path.strip_prefix(&pattern[..constant])?);
    let (mut captured, mut count) = ([None; 3], 0);
    for expected in pattern[constant..].split('/') {
        let path = rest?;
        let (segment, after) = match path.split_once('/') {
            Some(_) if expected.starts_with('*') => (path, None),
            Some((segment, after)) => (segment, Some(after)),
            None => (path, None),
        };
        if expected.starts_with([':', '*']) && !segment.is_empty() {
            captured[count] = Some(segment);
            count += 1;
        } else if expected != segment {
            return None;
        }
        rest = after;
    }
    rest.is_none().then_some(captured)
}

#[cfg(test)]
mod tests {
    use queen_wire::peer::{Ack, Ask, Batch, Pop, Push, RequestReply};

    use super::*;
    use crate::peers::access_to;

    fn to(route: Route) -> RouteMatch<'static> {
        RouteMatch::Route { route, segments: [None; 3] }
    }

    /// A request that another node forwards for a client needs the same access level as the client's own request.
    #[test]
    fn a_request_between_nodes_needs_the_access_of_its_route() {
        let (queue, group) = (String::new(), String::new());
        for (ask, route) in [
            (Ask::Reset { queue: queue.clone() }, Route::Reset),
            (Ask::DropGroup { queue: queue.clone(), group }, Route::DeleteGroup),
            (Ask::Depth { queue, group: None }, Route::Depth),
            (Ask::Queues { after: None, limit: 1 }, Route::Queues),
            (Ask::Push(Push::default()), Route::Push),
            (Ask::Pop(Pop::default()), Route::Pop),
            (Ask::Look(Pop::default()), Route::Pop),
            (Ask::Batch(Batch::default()), Route::Push),
            (Ask::Ack(Ack::default()), Route::Ack),
            (Ask::Request(RequestReply::default()), Route::Request),
        ] {
            assert_eq!(access_to(&ask), Some(route.access(false)), "{}", route.name());
        }
    }

    #[test]
    fn a_row_has_rights_and_words_for_them_exactly_if_its_role_is_not_checked_beforehand() {
        for row in &TABLE {
            assert_eq!(!row.rights.is_empty(), row.surface.has_resources(), "{}", row.name);
            assert_eq!(row.rights_in_words().is_some(), row.surface.has_resources(), "{}", row.name);
        }
    }

    #[test]
    fn a_route_is_found_by_path_and_method() {
        assert_eq!(resolve(Method::Post, "/api/v1/ephemeral/push"), to(Route::Push));
        assert_eq!(resolve(Method::Get, "/api/v1/ephemeral/pop"), to(Route::Pop));
        assert_eq!(resolve(Method::Get, "/metrics/prometheus"), to(Route::Prometheus));
        assert_eq!(
            resolve(Method::Delete, "/api/v1/ephemeral/queue/a%2Fb"),
            RouteMatch::Route { route: Route::Delete, segments: [Some("a%2Fb"), None, None] }
        );
        assert_eq!(
            resolve(Method::Delete, "/api/v1/ephemeral/queues/q/groups/depth"),
            RouteMatch::Route { route: Route::DeleteGroup, segments: [Some("q"), Some("depth"), None] }
        );
        assert_eq!(
            resolve(Method::Head, "/api/v1/ephemeral/queues/q/depth"),
            RouteMatch::Route { route: Route::Depth, segments: [Some("q"), None, None] }
        );
    }

    #[test]
    fn a_durable_route_is_found_with_the_variables_in_its_path() {
        let to = |route, first, second| RouteMatch::Route { route, segments: [first, second, None] };
        for (method, path, expected) in [
            (Method::Post, "push", to(Route::DurablePush, None, None)),
            (Method::Get, "pop", to(Route::DurablePop, None, None)),
            (Method::Get, "pop/queue/a%2Fb", to(Route::DurablePop, Some("a%2Fb"), None)),
            (Method::Get, "pop/queue/q/partition/p", to(Route::DurablePop, Some("q"), Some("p"))),
            (Method::Post, "ack/batch", to(Route::DurableAckBatch, None, None)),
            (Method::Post, "lease/l/extend", to(Route::ExtendLease, Some("l"), None)),
            (Method::Get, "resources/queues/q", to(Route::DurableQueue, Some("q"), None)),
            (Method::Head, "resources/queues/q/depth", to(Route::DurableDepth, Some("q"), None)),
            (Method::Delete, "resources/queues/q", to(Route::DurableDelete, Some("q"), None)),
            (Method::Post, "resources/queues/q", RouteMatch::WrongMethod { allow: "GET, HEAD, DELETE" }),
            (Method::Head, "pop/queue/q", RouteMatch::WrongMethod { allow: "GET" }),
            (Method::Get, "pop/queue/", RouteMatch::Unknown),
            (Method::Get, "pop/queue/q/partition/", RouteMatch::Unknown),
            (Method::Get, "pop/queue/q/partition/p/", RouteMatch::Unknown),
            (Method::Get, "pop/queue/q/more", RouteMatch::Unknown),
            (Method::Post, "lease//extend", RouteMatch::Unknown),
        ] {
            assert_eq!(resolve(method, &format!("/api/v1/{path}")), expected, "{path}");
        }
    }

    #[test]
    fn a_key_is_the_rest_of_the_path() {
        let to = |route, key| RouteMatch::Route { route, segments: [Some("n"), Some(key), None] };
        for (method, key, route) in [
            (Method::Get, "k", Route::GetKey),
            (Method::Put, "a/b%2Fc//", Route::PutKey),
            (Method::Delete, "/", Route::DeleteKey),
        ] {
            assert_eq!(resolve(method, &format!("/api/v1/kv/n/{key}")), to(route, key));
        }
        for path in ["/api/v1/kv/n", "/api/v1/kv/n/", "/api/v1/kv//k"] {
            assert_eq!(resolve(Method::Get, path), RouteMatch::Unknown, "{path}");
        }
        let allow = "GET, HEAD, PUT, DELETE";
        assert_eq!(resolve(Method::Post, "/api/v1/kv/n/k"), RouteMatch::WrongMethod { allow });
    }

    #[test]
    fn a_wrong_method_gets_the_allowed_ones() {
        assert_eq!(resolve(Method::Get, "/api/v1/ephemeral/push"), RouteMatch::WrongMethod { allow: "POST" });
        assert_eq!(resolve(Method::Post, "/health"), RouteMatch::WrongMethod { allow: "GET, HEAD" });
        assert_eq!(resolve(Method::Other, "/api/v1/ephemeral/pop"), RouteMatch::WrongMethod { allow: "GET" });
    }

    #[test]
    fn a_pop_does_not_allow_head() {
        assert_eq!(resolve(Method::Head, "/api/v1/ephemeral/pop"), RouteMatch::WrongMethod { allow: "GET" });
    }

    #[test]
    fn similar_paths_are_unknown() {
        for path in [
            "/health/",
            "/api/v1/ephemeral/push/",
            "/api/v1/ephemeral/queue/",
            "/api/v1/ephemeral/queue/a/b",
            "/api/v1/ephemeral/queues//depth",
            "/api/v1/ephemeral/queues/q",
            "/api/v1/ephemeral/queues/q/groups/",
            "/api/v1/ephemeral/queues/q/groups/g/depth",
            "/API/v1/ephemeral/push",
        ] {
            assert_eq!(resolve(Method::Get, path), RouteMatch::Unknown, "{path}");
        }
    }

    #[test]
    fn every_row_of_the_table_is_found_by_its_path_and_method() {
        for (index, (&route, row)) in Route::ALL.iter().zip(&TABLE).enumerate() {
            assert_eq!(route as usize, index);
            for path in row.paths {
                let (path, named) = (path.replace([':', '*'], "a-"), path.matches([':', '*']).count());
                for name in row.methods.names().split(", ") {
                    let method = match name {
                        "GET" => Method::Get,
                        "HEAD" => Method::Head,
                        "POST" => Method::Post,
                        "PUT" => Method::Put,
                        _ => Method::Delete,
                    };
                    let RouteMatch::Route { route: found, segments } = resolve(method, &path) else {
                        panic!("{name} {path} has no route");
                    };
                    assert_eq!((found, segments.iter().flatten().count()), (route, named), "{name} {path}");
                }
                assert_eq!(resolve(Method::Patch, &path), RouteMatch::WrongMethod { allow: &ALLOW[index] });
            }
        }
    }

    #[test]
    fn a_path_with_several_routes_allows_the_methods_of_all() {
        assert_eq!(
            resolve(Method::Patch, "/api/v1/system/ephemeral/quota/t"),
            RouteMatch::WrongMethod { allow: "GET, HEAD, PUT, DELETE" }
        );
        assert_eq!(
            resolve(Method::Put, "/api/v1/system/ephemeral"),
            RouteMatch::WrongMethod { allow: "GET, HEAD, POST" }
        );
    }

    #[test]
    fn with_tenants_the_metrics_of_the_node_are_for_admins() {
        assert_eq!(Route::Metrics.access(false), Access::Read);
        assert_eq!(Route::Metrics.access(true), Access::Admin);
        assert_eq!(Route::DurableQueues.access(true), Access::Read);
    }
}
