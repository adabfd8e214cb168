//! The bodies of `/login`. The client keeps all state, so each step can go to another master.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The caller, and how to log in.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LoginStatus {
    /// The principal that the request proves, if any.
    pub principal: Option<String>,
    /// Why the request's token proves no principal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// Why a person whose token is valid may lack rights, such as a missing claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The principal's groups at the provider.
    pub groups: Vec<String>,
    /// Whether people can log in through an OpenID Connect provider.
    pub has_provider: bool,
    /// The loopback port to which the provider redirects a browser, or 0 for any.
    pub redirect_port: u16,
}

/// One step of a login.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum LoginStep {
    /// Starts a login in a browser.
    Browser {
        redirect_uri: String,
        /// Whether the provider asks for consent. Without the field, it does if an earlier login
        /// has needed that.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        consent: Option<bool>,
    },
    /// Redeems the code with which the browser has returned.
    Code {
        redirect_uri: String,
        code: String,
        verifier: String,
    },
    /// Starts a login on another device.
    Device,
    /// Asks whether that login is complete.
    Poll { device: String },
    /// Replaces a token before it expires.
    Refresh {
        refresh_token: String,
        /// How long to wait for the provider, after which the result is `wait`. Without the field,
        /// it is the status 503. Either way, repeating the step is safe.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        wait_seconds: Option<u64>,
    },
}

/// The result of a step.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(tag = "next", rename_all = "snake_case")]
pub enum LoginProgress {
    /// Open the URL, and check that the browser returns with this state.
    Redirect {
        url: String,
        state: String,
        verifier: String,
    },
    /// Show the URL and the code to the user, and then poll with `device`.
    Confirm {
        url: String,
        user_code: String,
        device: String,
        interval_seconds: u64,
        expires_in_seconds: u64,
    },
    /// Repeat the step, and from now on wait this much longer between polls.
    Wait { slower_by_seconds: u64 },
    /// The user is logged in.
    Done(LoginTokens),
}

/// The result of a login.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct LoginTokens {
    pub principal: String,
    /// The token for the header `Authorization: Bearer`.
    pub token: String,
    /// Absent if the provider issued none, or if the previous one stays valid.
    pub refresh_token: Option<String>,
    /// Whether the provider has withheld a refresh token, which a login with `consent` may get.
    #[serde(default)]
    pub needs_consent: bool,
    /// How long the masters accept the token.
    pub expires_in_seconds: u64,
    /// When the client should replace it.
    pub refresh_in_seconds: u64,
    /// The cluster's CA certificates in base64 DER, with which a client follows a rotation.
    pub authorities: Vec<String>,
    /// The signing CA's certificate as the previous CA has signed it, in base64 DER.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cross_certificate: Option<String>,
}

/// What a logout ends, besides the token with which it is sent.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Logout {
    /// The refresh token of a login through the provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refresh_token: Option<String>,
    /// The serial number of a certificate of the caller.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificate: Vec<u8>,
}

/// Tokens must not appear in logs.
macro_rules! debug_without_fields {
    ($($name:ident),*) => {$(
        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    )*};
}

debug_without_fields!(LoginStep, LoginProgress, LoginTokens, Logout);
