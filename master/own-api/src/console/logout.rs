//! Ends a login on all masters, for the console and the CLI.

use std::sync::Arc;

use caprock_auth::logout;
use caprock_http::reply;
use caprock_login::api::Logout;
use caprock_master_state::audit::{self, Requester};
use caprock_process::clock;
use caprock_proto::caprock::registry::EndLogin;
use caprock_proto::caprock::registry::entry::Command;
use http::StatusCode;
use serde_json::{Value, json};

use super::{Built, Console, Timed, respond};
use crate::api::{Body, Head, Json, State};

/// The limit of RFC 5280.
const SERIAL_BYTES_MAX: usize = 20;

/// Needs no permission, because it ends only what belongs to the caller.
pub(crate) async fn log_out(
    State(console): State<Arc<Console>>,
    head: Head,
    body: Body<Logout>,
) -> Built<Json<Timed<Value>>> {
    let refuse = |status, text: &str| Box::new(reply::text(status, text));
    // The parser's error could quote a token.
    let asked = body.parse().ok();
    let asked = asked.filter(|it: &Logout| it.certificate.len() <= SERIAL_BYTES_MAX);
    let asked = asked.ok_or_else(|| {
        reply::bad_request("Expecting an object, with 'refresh_token' or 'certificate' or neither")
    })?;
    let refresh_token = asked.refresh_token.as_deref().map(logout::digest);
    let tokens = Vec::from_iter(
        logout::digest_of(&head.headers)
            .into_iter()
            .chain(refresh_token),
    );
    let principal = console.authenticator.identify(&head);
    let Some(principal) = principal.filter(|_| !tokens.is_empty() || !asked.certificate.is_empty())
    else {
        let text = "There is no login to end: send this request with its token or certificate";
        return Err(refuse(StatusCode::BAD_REQUEST, text));
    };
    let command = Command::EndLogin(EndLogin {
        principal: principal.clone(),
        tokens,
        certificate: asked.certificate.into(),
    });
    let mut entry = caprock_registry::entry(clock::now(), command);
    entry.principal = principal;
    Requester::current().stamp(&mut entry);
    let proposed = console.store.propose(audit::encode(&console.store, entry));
    proposed.await.map_err(|error| {
        let text = format!("Cannot end the login: {error}");
        refuse(StatusCode::SERVICE_UNAVAILABLE, &text)
    })?;
    Ok(respond(json!({})))
}
