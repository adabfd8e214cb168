//! Password logins of browsers. A session is a signed token, so it is valid on every member, with
//! or without a leader. Only its end is stored.
//!
//! The signing key is derived from the principal's password and the encrypted key of the cluster's
//! CA. Changing either one invalidates the session. Including the CA's key prevents the holder of a
//! token from guessing the password offline.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use caprock_auth::policy::Realm;
use caprock_auth::token::{Claims, Key};
use caprock_auth::{credentials, logout};
use caprock_console::REQUESTED_BY_CONSOLE;
use caprock_http::{Reply, reply};
use caprock_master_access::Authenticator;
use caprock_master_state::published::Published;
use caprock_process::clock;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, StatusCode};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Built, Console, Timed, respond};
use crate::api::{Body, Head, Json, State};

const LIFETIME_MS: i64 = 8 * 60 * 60 * 1000;
const EXPIRES: &str = "expires_ms";

#[derive(Deserialize, JsonSchema)]
pub(crate) struct Login {
    principal: String,
    password: String,
}

/// Describes the caller, and how to log in.
pub(crate) async fn show(
    State(console): State<Arc<Console>>,
    parts: Head,
) -> Built<Json<Timed<Value>>> {
    let authenticator = &console.authenticator;
    Ok(respond(json!({
        "principal": authenticator.identify(&parts),
        "login_required": authenticator.requires(Realm::Query, &parts),
        "has_passwords": authenticator.has_passwords(),
        "has_provider": authenticator.logins.has_provider(),
    })))
}

/// Exchanges a password for a session.
pub(crate) async fn log_in(
    State(console): State<Arc<Console>>,
    body: Body<Login>,
) -> Built<Json<Timed<Value>>> {
    let (authenticator, published) = (&console.authenticator, &console.published);
    // The parser's error could quote the password.
    let login = body
        .parse()
        .map_err(|_| reply::bad_request(r#"Expecting {"principal": ..., "password": ...}"#))?;
    if !authenticator.knows(&login.principal, &login.password) {
        let text = "Wrong user name or password";
        return Err(Box::new(reply::text(StatusCode::FORBIDDEN, text)));
    }
    let key = key(published, &login.principal, &login.password);
    let token = issue(&key, &login.principal, clock::wall().0);
    Ok(respond(json!({ "token": token })))
}

/// Replaces a valid session by the password that it stands for, so that the leader and agents
/// treat the request like any other with that password.
pub fn resolve(authenticator: &Authenticator, published: &Published, headers: &mut HeaderMap) {
    let resolved = || {
        let token = credentials::token(headers, "bearer")?;
        let principal = claimed_principal(token)?;
        let password = authenticator.password_of(&principal)?;
        let key = key(published, &principal, &password);
        let is_valid = is_valid(&key, token, clock::wall().0);
        let pair = is_valid.then(|| STANDARD.encode(format!("{principal}:{password}")))?;
        let digest = logout::signed_digest(token);
        authenticator.check_logged_in(&principal, &digest).ok()?;
        let value = HeaderValue::from_str(&format!("Basic {pair}")).ok()?;
        Some((value, HeaderValue::from_str(&digest).ok()?))
    };
    if let Some((mut value, digest)) = resolved() {
        value.set_sensitive(true);
        headers.insert(logout::SESSION, digest);
        headers.insert(AUTHORIZATION, value);
    }
}

/// Returns whether the console sent this request.
pub fn is_from_console(headers: &HeaderMap) -> bool {
    headers.contains_key(REQUESTED_BY_CONSOLE) || credentials::token(headers, "bearer").is_some()
}

/// Keeps the browser from showing its own password prompt over the console's login page.
pub fn replace_challenge(reply: &mut Reply) {
    if let Some(challenge) = reply.headers_mut().get_mut(WWW_AUTHENTICATE) {
        *challenge = HeaderValue::from_static("Bearer realm=\"caprock-console\"");
    }
}

fn key(published: &Published, principal: &str, password: &str) -> Key {
    let registry = published.registry();
    let authority = registry.pki().authorities().last();
    let salt = authority.map(|authority| STANDARD.encode(&authority.sealed_key));
    let parts = json!(["console session", principal, password, salt]);
    Key::new(parts.to_string().as_bytes())
}

fn issue(key: &Key, principal: &str, now_ms: i64) -> String {
    let claims = Claims::from([
        (EXPIRES.to_owned(), (now_ms + LIFETIME_MS).to_string()),
        // A logout must not end another session that began in the same millisecond.
        ("id".to_owned(), uuid::Uuid::new_v4().simple().to_string()),
    ]);
    let principal = URL_SAFE_NO_PAD.encode(principal);
    format!("{principal}~{}", key.sign(&claims))
}

fn claimed_principal(token: &str) -> Option<String> {
    String::from_utf8(URL_SAFE_NO_PAD.decode(token.split_once('~')?.0).ok()?).ok()
}

fn is_valid(key: &Key, token: &str, now_ms: i64) -> bool {
    let claims = token.split_once('~').and_then(|(_, it)| key.verify(it));
    let expires = claims.and_then(|claims| claims.get(EXPIRES)?.parse::<i64>().ok());
    expires.is_some_and(|expires_ms| now_ms < expires_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_is_valid_only_with_its_key_and_until_it_expires() {
        let key = Key::new(b"one");
        let token = issue(&key, "zoë~1", 1_000);
        assert_eq!(claimed_principal(&token).as_deref(), Some("zoë~1"));
        assert!(is_valid(&key, &token, 999 + LIFETIME_MS));
        assert!(!is_valid(&key, &token, 1_000 + LIFETIME_MS));
        assert!(!is_valid(&Key::new(b"two"), &token, 1_000));
    }
}
