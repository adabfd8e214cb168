//! The token that the masters sign for a person whose ID token lacks the name or the groups. It
//! carries what the userinfo endpoint has said, so that no later request needs the provider.

use caprock_auth::jwt::{self, Expected, KeySet, Rejected, SigningKey};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::config::Provider;
use crate::{Caller, Logins, Refusal};

/// The key with which the cluster signs.
#[derive(Debug)]
pub struct ClusterKey {
    pub key: SigningKey,
    /// The `iss` and the `aud` of these tokens, and of no others.
    pub audience: String,
}

/// Gets the key if a login needs it.
pub type KeySource = BoxFuture<'static, Result<ClusterKey, Refusal>>;

#[derive(Serialize, Deserialize)]
struct Claims {
    iss: String,
    aud: String,
    sub: String,
    exp: u64,
    caprock_login: Login,
}

#[derive(Serialize, Deserialize)]
struct Login {
    issuer: String,
    client_id: String,
    /// They are checked for each request, so that a reload applies to existing tokens.
    claims: Value,
}

impl ClusterKey {
    pub(crate) fn sign(
        self,
        provider: &Provider,
        caller: &Caller,
        claims: Value,
    ) -> Result<String, Refusal> {
        let signed = self.key.sign(&Claims {
            iss: self.audience.clone(),
            aud: self.audience,
            sub: caller.principal.clone(),
            exp: caller.expires,
            caprock_login: Login {
                issuer: provider.issuer.clone(),
                client_id: provider.client_id.clone(),
                claims,
            },
        });
        signed.map_err(|error| Refusal::Unavailable(error.to_string()))
    }
}

/// Returns whether a token claims that masters have signed it for a person.
pub fn is_cluster_token(token: &str) -> bool {
    jwt::unverified::<Claims>(token).is_some()
}

impl Logins {
    /// Returns the person that such a token proves, and notes the groups.
    pub fn verify_cluster_token(
        &self,
        token: &str,
        keys: &KeySet,
        audience: &str,
    ) -> Result<Caller, Refusal> {
        let expected = Expected {
            issuer: audience,
            audience,
            now: crate::now(),
        };
        let login = keys.verify::<Claims>(token, expected)?.caprock_login;
        let settings = self.settings.load();
        let provider = settings.config.provider.as_ref();
        let provider =
            provider.filter(|it| it.issuer == login.issuer && it.client_id == login.client_id);
        self.accept(provider.ok_or(Rejected::Issuer)?.caller(&login.claims)?)
    }
}
