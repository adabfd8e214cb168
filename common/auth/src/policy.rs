//! The rows of the access tables. A master, a gateway and an agent each declare everything that
//! they serve in one table, with an authentication realm and an ACL action, and reject the rest.

mod realm;
pub mod reference;

use caprock_http::{Reply, reply};
use caprock_tls::Role;
use http::{Method, StatusCode};

use crate::acl::{Action, Common, Denial};
pub use realm::{Flag, Realm};

pub const GET: &[Method] = &[Method::GET];
pub const POST: &[Method] = &[Method::POST];
pub const PUT: &[Method] = &[Method::PUT];
pub const DELETE: &[Method] = &[Method::DELETE];
/// The method list of a route that accepts every HTTP method.
pub const ANY: &[Method] = &[];

/// How the ACLs apply to a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acl {
    /// Every caller that passes authentication is allowed.
    Open,
    /// The action must be allowed. It is checked before the handler runs.
    Require(Action),
    /// `get_endpoints` must allow the route's path. It is checked before the handler runs.
    Path,
    /// The handler checks these actions for the objects that the request names.
    PerObject(&'static [Action]),
    /// The handler omits the objects that these actions hide from the caller.
    Filter(&'static [Action]),
    /// The body is a call, which has a row of its own.
    PerCall,
}

/// The access rule of a row.
#[derive(Debug, Clone, Copy)]
pub struct Rule {
    pub realm: Realm,
    pub acl: Acl,
}

/// An HTTP route. `E` names the handler.
#[derive(Debug, Clone, Copy)]
pub struct Route<E> {
    /// Empty for any method.
    pub methods: &'static [Method],
    /// A segment in braces matches any segment. A route also serves the paths below it.
    pub path: &'static str,
    pub endpoint: E,
    pub rule: Rule,
    /// Whether only the leading master answers.
    pub leader_only: bool,
    pub summary: &'static str,
}

impl<E> Route<E> {
    /// Returns the same row with another handler.
    pub fn to<T>(&self, endpoint: T) -> Route<T> {
        Route {
            methods: self.methods,
            path: self.path,
            endpoint,
            rule: self.rule,
            leader_only: self.leader_only,
            summary: self.summary,
        }
    }
}

/// Declares a route that the receiving process answers itself.
pub const fn local<E>(
    methods: &'static [Method],
    path: &'static str,
    endpoint: E,
    realm: Realm,
    acl: Acl,
    summary: &'static str,
) -> Route<E> {
    Route {
        methods,
        path,
        endpoint,
        rule: Rule { realm, acl },
        leader_only: false,
        summary,
    }
}

/// Declares a route that only the leading master answers.
pub const fn leader<E>(
    methods: &'static [Method],
    path: &'static str,
    endpoint: E,
    realm: Realm,
    acl: Acl,
    summary: &'static str,
) -> Route<E> {
    let mut route = local(methods, path, endpoint, realm, acl, summary);
    route.leader_only = true;
    route
}

/// A call of the operator API, or a libprocess message.
#[derive(Debug, Clone, Copy)]
pub struct Call {
    pub name: &'static str,
    pub rule: Rule,
}

/// Declares a call or a message.
pub const fn call(name: &'static str, realm: Realm, acl: Acl) -> Call {
    let rule = Rule { realm, acl };
    Call { name, rule }
}

/// A gRPC method.
#[derive(Debug, Clone, Copy)]
pub struct Grpc {
    pub path: &'static str,
    /// The roles that a caller's certificate may have. Empty if no certificate is needed.
    pub roles: &'static [Role],
    pub rule: Rule,
}

/// Declares a gRPC method.
pub const fn grpc(path: &'static str, roles: &'static [Role], realm: Realm, acl: Acl) -> Grpc {
    let rule = Rule { realm, acl };
    Grpc { path, roles, rule }
}

/// Finds the first row of the longest declared path that a normalized request path starts with.
pub fn find<'t, E>(routes: &'t [Route<E>], path: &str) -> Option<&'t Route<E>> {
    caprock_http::path::prefixes(path).find_map(|prefix| {
        let mut routes = routes.iter();
        routes.find(|route| matches_pattern(route.path, prefix))
    })
}

fn matches_pattern(pattern: &str, path: &str) -> bool {
    if !pattern.contains('{') {
        return pattern == path;
    }
    let mut segments = path.split('/');
    let matches = |expected: &str| {
        let segment = segments.next();
        segment.is_some_and(|segment| segment == expected || expected.starts_with('{'))
    };
    pattern.split('/').all(matches) && segments.next().is_none()
}

/// Returns the row of a declared path for this method.
///
/// # Errors
/// Returns a 405 response that lists the methods of the path.
pub fn for_method<'t, E>(
    routes: &'t [Route<E>],
    path: &str,
    method: &Method,
) -> Result<&'t Route<E>, Box<Reply>> {
    // hyper answers HEAD like GET and drops the body.
    let wanted = match *method {
        Method::HEAD => Method::GET,
        _ => method.clone(),
    };
    let rows = || routes.iter().filter(|route| route.path == path);
    let found = rows().find(|route| route.methods.is_empty() || route.methods.contains(&wanted));
    found.ok_or_else(|| {
        let allowed: Vec<Method> = rows().flat_map(|route| route.methods).cloned().collect();
        Box::new(reply::method_not_allowed(&allowed, method))
    })
}

/// Returns the rule of a call of the operator API.
///
/// # Errors
/// Returns a 501 response for a call that is not declared.
pub fn rule_of_call(calls: &[Call], name: &str) -> Result<Rule, Box<Reply>> {
    let found = calls.iter().find(|call| call.name == name);
    let undeclared = || Box::new(reply::status_line(StatusCode::NOT_IMPLEMENTED));
    found.map(|call| call.rule).ok_or_else(undeclared)
}

/// The ACLs deny a request. It converts to a 403 response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct Denied(#[from] Denial);

impl Denied {
    /// Creates the error that denies an action to a principal.
    pub fn new(principal: Option<&str>, action: Action) -> Self {
        Self::in_team(principal, action, None)
    }

    /// Creates the error that denies an action on an object of a team. `None` is the default team.
    pub fn in_team(principal: Option<&str>, action: Action, team: Option<&str>) -> Self {
        Self(Denial::new(principal, action, team))
    }
}

impl From<Denied> for Box<Reply> {
    fn from(denied: Denied) -> Self {
        Box::new(reply::text(StatusCode::FORBIDDEN, denied.to_string()))
    }
}

impl Rule {
    /// Applies the part of the rule that does not depend on the request's objects. `path` is the
    /// declared path of the row.
    ///
    /// # Errors
    /// Fails if the ACLs deny the action.
    pub fn authorize(
        self,
        acls: &Common,
        principal: Option<&str>,
        path: &str,
    ) -> Result<(), Denied> {
        let (action, object) = match self.acl {
            Acl::Require(action) => (action, None),
            Acl::Path => (Action::GetEndpoints, Some(path)),
            Acl::Open | Acl::PerObject(_) | Acl::Filter(_) | Acl::PerCall => return Ok(()),
        };
        match acls.allows(action, principal, object) {
            true => Ok(()),
            false => Err(Denied::new(principal, action)),
        }
    }

    /// Rejects a modifying request from a web page whose origin is only allowed to read.
    ///
    /// # Errors
    /// Returns a 403 response if the request is rejected.
    pub fn check_origin(self, extensions: &http::Extensions) -> Result<(), Box<Reply>> {
        let is_restricted = extensions
            .get::<caprock_http::cors::ReadOnlyOrigin>()
            .is_some();
        match is_restricted && self.acl != Acl::PerCall && !self.realm.only_reads() {
            true => Err(Box::new(caprock_http::cors::foreign_origin())),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUTES: &[Route<u8>] = &[
        local(GET, "/", 0, Realm::Public, Acl::Open, ""),
        local(GET, "/jobs", 1, Realm::Public, Acl::Open, ""),
        local(POST, "/jobs", 2, Realm::Public, Acl::Open, ""),
        local(POST, "/jobs/{job}/scale", 3, Realm::Public, Acl::Open, ""),
    ];

    #[test]
    fn longest_declared_path_wins() {
        let endpoint = |path| find(ROUTES, path).map(|route| route.endpoint);
        assert_eq!(endpoint("/"), Some(0));
        assert_eq!(endpoint("/jobs/web"), Some(1));
        assert_eq!(endpoint("/jobs/web/scale"), Some(3));
        assert_eq!(endpoint("/jobs/web/scale/x"), Some(3));
        assert_eq!(endpoint("/jobs/scale"), Some(1));
        assert_eq!(endpoint("/job"), None);
    }

    #[test]
    fn undeclared_method_is_rejected_with_the_declared_ones() {
        let endpoint = |method| for_method(ROUTES, "/jobs", &method).map(|route| route.endpoint);
        assert_eq!(endpoint(Method::HEAD).ok(), Some(1));
        assert_eq!(endpoint(Method::POST).ok(), Some(2));
        let rejected = endpoint(Method::PUT).unwrap_err();
        assert_eq!(rejected.headers()["allow"], "GET, POST");
    }
}
