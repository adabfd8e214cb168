//! Serves the console's files and the login locally, and relays all other requests to a master.

use std::sync::Arc;

use caprock_auth::credentials;
use caprock_client::failover;
use caprock_console::REQUESTED_BY_CONSOLE;
use caprock_http::limits::Limits;
use caprock_http::server::{AnyBody, Service, any_body};
use caprock_http::{Reply, body, reply};
use caprock_process::open_files::Rank;
use http::header::{self, HeaderName};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::{Value, json};

use super::login::Session;
use super::upstream::Upstream;
use crate::operator;

/// The request headers that a master receives.
const FORWARDED: [HeaderName; 8] = [
    header::ACCEPT,
    header::ACCEPT_ENCODING,
    header::CONTENT_TYPE,
    header::RANGE,
    HeaderName::from_static("caprock-idempotency-key"),
    HeaderName::from_static("message-accept"),
    HeaderName::from_static("message-content-type"),
    REQUESTED_BY_CONSOLE,
];

pub struct Relay {
    limits: Limits,
    session: Session,
    upstream: Arc<Upstream>,
}

impl Service for Relay {
    fn limits(&self) -> &Limits {
        &self.limits
    }

    fn rank(&self, _: &Request<Incoming>) -> Rank {
        Rank::Client
    }

    async fn answer(&self, request: Request<Incoming>) -> Response<AnyBody> {
        let answer = Box::pin(self.handle(request)).await;
        answer.unwrap_or_else(|refused| (*refused).map(any_body))
    }
}

impl Relay {
    pub fn new(session: Session, upstream: Arc<Upstream>) -> Self {
        Self {
            limits: Limits::default(),
            session,
            upstream,
        }
    }

    async fn handle(&self, request: Request<Incoming>) -> Result<Response<AnyBody>, Box<Reply>> {
        let (parts, body) = request.into_parts();
        if let Some(asset) = caprock_console::asset(parts.uri.path(), &parts.headers) {
            return Ok(asset.map(reply::full).map(any_body));
        }
        let is_login = parts.uri.path() == "/console/session";
        if !is_login && !self.session.admits(&parts.headers) {
            return Err(Box::new(credentials::unauthorized("Bearer")));
        }
        let body = body::read(&parts.headers, body, &self.limits).await?;
        if is_login {
            let text = self.login(&parts, &body)?.to_string();
            return Ok(reply::json(&parts.headers, None, text).map(any_body));
        }
        // The browser's session is that of the relay, and not the login of the CLI.
        if parts.uri.path() == "/console/logout" {
            self.session.end();
            return Ok(reply::json(&parts.headers, None, "{}".to_owned()).map(any_body));
        }
        let headers = parts.headers.iter();
        let headers: HeaderMap = headers
            .filter(|(name, _)| FORWARDED.contains(name))
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let method = parts.method.clone();
        let request = failover::Request {
            method,
            path,
            headers,
            body,
        };
        let sent = self.upstream.send(&request);
        let mut response = sent.await.map_err(|error| {
            let text = format!("No master is reachable: {error}");
            reply::text(StatusCode::BAD_GATEWAY, text)
        })?;
        for name in [header::CONNECTION, header::TRANSFER_ENCODING] {
            response.headers_mut().remove(name);
        }
        Ok(response.map(|body| body.map_err(Into::into).boxed_unsync()))
    }

    /// Serves the counterpart of a master's `/console/session`.
    fn login(&self, parts: &Parts, body: &[u8]) -> Result<Value, Box<Reply>> {
        if parts.method != Method::POST {
            let principal = operator::principal().unwrap_or("anonymous");
            let is_admitted = self.session.admits(&parts.headers);
            return Ok(json!({
                "principal": is_admitted.then_some(principal),
                "local_user": is_admitted.then(crate::user::current),
                "login_required": true,
                "has_passwords": false,
                "is_relayed": true,
            }));
        }
        let request: Value = serde_json::from_slice(body).unwrap_or_default();
        let token = request["code"].as_str();
        let token = token.and_then(|code| self.session.redeem(code));
        let token = token.ok_or_else(|| {
            let text = "This link has already been used. If you did not use it, stop `caprock ui` \
                        and start it again. Otherwise use the newest link that it has printed.";
            reply::text(StatusCode::FORBIDDEN, text)
        })?;
        let link = self.session.link();
        eprintln!("A browser has logged in. To log in another one, use {link}");
        Ok(json!({ "token": token }))
    }
}
