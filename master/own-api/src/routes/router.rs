//! Finds the route of a request. The path is matched first, because a request is
//! authenticated, and perhaps forwarded as it arrived, before its method is checked.
//!
//! As in Mesos, a route also serves the paths below it. The additional segments continue its last
//! parameter, so that the name of a secret may contain slashes, and so that `DELETE /jobs/17/x`
//! does not cancel job 17.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use caprock_auth::policy;
use caprock_http::Reply;
use caprock_master_api::route::{self, NoRoute};
use http::Method;
use matchit::{Params, Router};
use percent_encoding::percent_decode_str;

use super::{ALL, Route};

/// The parameter with the segments below a declared path.
const BELOW: &str = "below";

/// The first route of each path.
static ROUTER: LazyLock<Router<&Route>> = LazyLock::new(router);
static ROWS: LazyLock<Vec<policy::Route<&Route>>> =
    LazyLock::new(|| ALL.iter().map(|it| it.declaration.row.to(it)).collect());

/// The route of a request.
#[derive(Debug)]
pub struct Found {
    /// If the method is not declared, this is the first route of the path.
    pub route: &'static Route,
    /// The 405 response, if the method is not declared.
    pub wrong_method: Option<Box<Reply>>,
    pub parameters: Vec<(String, String)>,
}

pub fn find(method: &Method, path: &str) -> Result<Found, NoRoute> {
    let path = route::normalize(path)?;
    let matched = ROUTER.at(&path).map_err(|_| NoRoute::Unknown)?;
    let first = *matched.value;
    let of_method = policy::for_method(&ROWS, first.declaration.row.path, method);
    Ok(Found {
        route: of_method.as_ref().map_or(first, |row| row.endpoint),
        wrong_method: of_method.err(),
        parameters: parameters(&matched.params),
    })
}

fn router() -> Router<&'static Route> {
    let (mut router, mut added) = (Router::new(), BTreeSet::new());
    for first in &*ALL {
        let path = first.declaration.row.path;
        if !added.insert(path) {
            continue;
        }
        let mut insert = |pattern: String| {
            let inserted = router.insert(pattern, first);
            inserted.expect("the declared paths do not conflict");
        };
        let with_parameter = format!("{path}/{{");
        let mut others = ALL.iter().map(|other| other.declaration.row.path);
        if !others.any(|other| other.starts_with(&with_parameter)) {
            insert(format!("{path}/{{*{BELOW}}}"));
        }
        insert(path.to_owned());
    }
    router
}

fn parameters(raw: &Params<'_, '_>) -> Vec<(String, String)> {
    let mut parameters: Vec<(String, String)> = Vec::new();
    for (name, encoded) in raw.iter() {
        let value = percent_decode_str(encoded).decode_utf8_lossy();
        if name != BELOW {
            parameters.push((name.to_owned(), value.into_owned()));
        } else if let Some((_, last)) = parameters.last_mut() {
            last.push('/');
            last.push_str(&value);
        }
    }
    parameters
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the declared path and the values of its parameters, or the allowed methods.
    fn found(request: &str) -> String {
        let (method, path) = request.split_once(' ').unwrap();
        let Ok(found) = find(&method.parse().unwrap(), path) else {
            return "404".to_owned();
        };
        if let Some(reply) = found.wrong_method {
            return format!("405 {}", reply.headers()["allow"].to_str().unwrap());
        }
        let values = found.parameters.iter().map(|it| format!(" {}", it.1));
        found.route.declaration.row.path.to_owned() + &String::from_iter(values)
    }

    #[test]
    fn released_forms_of_paths_find_their_routes() {
        let member = "/teams/{team}/members/{principal} a repo:b/c";
        for (request, expected) in [
            ("GET /jobs/", "/jobs"),
            ("HEAD /master/jobs/17/", "/jobs/{job} 17"),
            ("GET //jobs//a%2Db%40c", "/jobs/{job} a-b@c"),
            ("GET /jobs/a+%2541%ff", "/jobs/{job} a+%41\u{fffd}"),
            ("GET /jobs/logs", "/jobs/{job} logs"),
            ("POST /jobs/web/scale", "/jobs/{job}/scale web"),
            ("POST /jobs/web/scale/x", "/jobs/{job}/scale web/x"),
            ("DELETE /jobs/17/sca", "/jobs/{job} 17/sca"),
            ("POST /jobs/17/unknown", "405 GET, DELETE"),
            ("PUT /secrets/db/key@shop", "/secrets/{name} db/key@shop"),
            ("PUT /secrets", "405 GET"),
            ("PUT /teams/a/members/repo:b/c", member),
            ("PUT /teams/a/members/repo%3Ab%2Fc", member),
            ("DELETE /teams/a/members", "/teams/{team} a/members"),
            ("GET /services/@shop/db", "/services/{name} @shop/db"),
            ("GET /usage/anything", "/usage"),
            ("GET /%6Aobs", "404"),
            ("GET /jobs/../secrets", "404"),
            ("GET /job", "404"),
        ] {
            assert_eq!(found(request), expected, "{request}");
        }
    }
}
