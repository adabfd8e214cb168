//! Finds the route of a request. axum's router only matches the path, because a request is
//! authenticated, and perhaps forwarded as it arrived, before its method is checked.
//!
//! As in Mesos, a route also serves the paths below it. The additional segments continue its last
//! parameter, so that the name of a secret may contain slashes, and so that `DELETE /jobs/17/x`
//! does not cancel job 17.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use axum::extract::RawPathParams;
use axum::routing::any;
use axum::{Extension, Router};
use caprock_auth::policy;
use caprock_http::Reply;
use caprock_master_api::route::{self, NoRoute};
use http::{Method, Request};
use percent_encoding::percent_decode_str;
use tower::ServiceExt;

use super::{ALL, Route};

/// The parameter with the segments below a declared path.
const BELOW: &str = "below";

static ROUTER: LazyLock<Router> = LazyLock::new(router);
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

#[derive(Clone)]
struct Matched {
    first: &'static Route,
    parameters: Vec<(String, String)>,
}

pub async fn find(method: &Method, path: &str) -> Result<Found, NoRoute> {
    // axum rejects a parameter that is not UTF-8 once decoded, so `parameters` decodes it instead.
    let path = route::normalize(path)?.replace('%', "%25");
    let request = Request::get(path).body(axum::body::Body::empty());
    let request = request.map_err(|_| NoRoute::Unknown)?;
    let Ok(mut response) = ROUTER.clone().oneshot(request).await;
    let matched = response.extensions_mut().remove();
    let Matched { first, parameters } = matched.ok_or(NoRoute::Unknown)?;
    let of_method = policy::for_method(&ROWS, first.declaration.row.path, method);
    Ok(Found {
        route: of_method.as_ref().map_or(first, |row| row.endpoint),
        wrong_method: of_method.err(),
        parameters,
    })
}

fn router() -> Router {
    let (mut router, mut added) = (Router::new(), BTreeSet::new());
    for first in &*ALL {
        let path = first.declaration.row.path;
        if !added.insert(path) {
            continue;
        }
        let matched = any(move |raw: RawPathParams| {
            let parameters = parameters(&raw);
            std::future::ready(Extension(Matched { first, parameters }))
        });
        let with_parameter = format!("{path}/{{");
        let mut others = ALL.iter().map(|other| other.declaration.row.path);
        if !others.any(|other| other.starts_with(&with_parameter)) {
            router = router.route(&format!("{path}/{{*{BELOW}}}"), matched.clone());
        }
        router = router.route(path, matched);
    }
    router.with_state(())
}

fn parameters(raw: &RawPathParams) -> Vec<(String, String)> {
    let mut parameters: Vec<(String, String)> = Vec::new();
    for (name, encoded) in raw {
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
    async fn found(request: &str) -> String {
        let (method, path) = request.split_once(' ').unwrap();
        let Ok(found) = find(&method.parse().unwrap(), path).await else {
            return "404".to_owned();
        };
        if let Some(reply) = found.wrong_method {
            return format!("405 {}", reply.headers()["allow"].to_str().unwrap());
        }
        let values = found.parameters.iter().map(|it| format!(" {}", it.1));
        found.route.declaration.row.path.to_owned() + &String::from_iter(values)
    }

    #[tokio::test]
    async fn released_forms_of_paths_find_their_routes() {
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
            assert_eq!(found(request).await, expected, "{request}");
        }
    }
}
