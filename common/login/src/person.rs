//! The rules by which the claims of the provider become a person.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_auth::jwt;
use caprock_auth::names::{self, PERSON};
use serde_json::Value;

use crate::claims::{claim, is_name, text_of, texts_of, time};
use crate::config::Provider;
use crate::{Caller, Refusal};

const MAX_AGE_SECONDS: u64 = 15 * 60;
const EMAIL: &str = "email";
const EMAIL_VERIFIED: &str = "email_verified";
/// The domain of the organization that manages a Google account. A private account has none.
const HOSTED_DOMAIN: &str = "hd";
const GOOGLE: &str = "https://accounts.google.com";
/// The claims in which providers name the client that a token was issued to.
const CLIENT_CLAIMS: [&str; 4] = ["azp", "client_id", "cid", "appid"];
/// How providers call an ID token, in the header's `typ` and in the claims `typ` and `token_use`.
const ID_TOKEN_TYPES: [&str; 6] = ["jwt", "jose", "id", "id_token", "id+jwt", "id_token+jwt"];

impl Provider {
    fn name_claim(&self) -> &str {
        self.name_claim.as_deref().unwrap_or(EMAIL)
    }

    fn groups_claim(&self) -> &str {
        self.groups_claim.as_deref().unwrap_or("groups")
    }

    pub fn max_age(&self) -> u64 {
        self.max_age.unwrap_or(MAX_AGE_SECONDS)
    }

    /// Checks that a verified token is an ID token that was issued to this client (OpenID Connect
    /// Core 3.1.3.7, RFC 8725 3.11). Otherwise every application that a person uses could act as
    /// that person, because providers add further audiences to tokens.
    pub fn check_id_token(&self, token: &str, claims: &Value) -> Result<(), Refusal> {
        let mut clients = CLIENT_CLAIMS.iter().filter_map(|it| text_of(&claims[*it]));
        if let Some(other) = clients.find(|client| *client != self.client_id) {
            return Err(Refusal::Invalid(format!(
                "the token was issued to another application, {other:?}: log in to Caprock itself"
            )));
        }
        if texts_of(&claims["aud"]).len() > 1 && text_of(&claims["azp"]).is_none() {
            let text = "the token has several audiences, and no claim 'azp' that names Caprock's \
                        client: make the provider send that claim, or only one audience";
            return Err(Refusal::Invalid(text.to_owned()));
        }
        let types = [
            jwt::header_type(token),
            text_of(&claims["typ"]),
            text_of(&claims["token_use"]),
            claims.get("events").map(|_| "security event".to_owned()),
        ];
        let is_other = |kind: &String| {
            let kind = kind.to_ascii_lowercase();
            !ID_TOKEN_TYPES.contains(&kind.trim_start_matches("application/"))
        };
        match types.into_iter().flatten().find(is_other) {
            Some(kind) => Err(Refusal::Invalid(format!(
                "the token has the type {kind:?}, but only an ID token logs in: get one with \
                 `caprock login` and `caprock token print`"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the claims that decide who a person is, by their names or pointers.
    fn needed_claims(&self) -> impl Iterator<Item = &str> {
        let for_domain = self.required_domains.as_ref().map(|_| EMAIL);
        let hosted = self.required_hosted_domains.as_ref().map(|_| HOSTED_DOMAIN);
        [self.name_claim(), self.groups_claim()]
            .into_iter()
            .chain(for_domain)
            .chain(hosted)
    }

    /// Returns whether the userinfo endpoint could add something to these claims.
    pub fn lacks_claims(&self, claims: &Value) -> bool {
        self.needed_claims().any(|name| !has(claims, name))
    }

    fn relies_on_address(&self) -> bool {
        self.needed_claims().any(|it| it == EMAIL)
    }

    /// Returns whether only the userinfo endpoint can tell that the address is unverified.
    pub fn lacks_verification(&self, claims: &Value) -> bool {
        self.relies_on_address() && !has(claims, EMAIL_VERIFIED)
    }

    /// Refuses the address of an ID token if the userinfo marks it as unverified.
    pub fn check_verification(&self, claims: &Value, userinfo: &Value) -> Result<(), Refusal> {
        let Some(address) = text_of(&claims[EMAIL]) else {
            return Ok(());
        };
        match text_of(&userinfo[EMAIL]) {
            Some(other) if !other.eq_ignore_ascii_case(&address) => Ok(()),
            _ => self.check_address(&address, userinfo),
        }
    }

    fn check_address(&self, name: &str, claims: &Value) -> Result<(), Refusal> {
        let verified = text_of(&claims[EMAIL_VERIFIED]);
        if self.relies_on_address() && verified.is_some_and(|it| !it.eq_ignore_ascii_case("true")) {
            let text = format!("the provider has not verified the address of {name}");
            return Err(Refusal::Invalid(text));
        }
        Ok(())
    }

    fn check_hosted_domain(&self, name: &str, claims: &Value) -> Result<(), Refusal> {
        let domain = text_of(&claims[HOSTED_DOMAIN]).unwrap_or_default();
        if allows_domain(self.required_hosted_domains.as_ref(), &domain) {
            return Ok(());
        }
        Err(Refusal::Invalid(format!(
            "{name} may not log in: the masters' --oidc requires an account that the organization \
             manages (the claim '{HOSTED_DOMAIN}'); use your work account"
        )))
    }

    /// This is only a warning, because an organization without managed accounts has no other way.
    pub fn warn_of_private_accounts(&self) {
        if self.issuer == GOOGLE
            && self.required_domains.is_some()
            && self.required_hosted_domains.is_none()
        {
            tracing::warn!(
                "required_domains in --oidc also admits private Google accounts with such an \
                 address; add required_hosted_domains"
            );
        }
    }

    /// Returns what [`Self::caller`] reads, from the ID token or else from the userinfo. It is
    /// `None` if the userinfo adds nothing.
    pub fn complete(&self, claims: &Value, userinfo: &Value) -> Option<Value> {
        let is_added = |name: &str| !has(claims, name) && claim(userinfo, name).is_some();
        let changes = |name: &str| is_added(name) && claim(claims, name) != claim(userinfo, name);
        self.needed_claims().any(changes).then(|| {
            let source = |name: &str| if is_added(name) { userinfo } else { claims };
            let named = self.needed_claims().map(|name| (name, source(name)));
            // An address and its verification must come from the same source.
            let others = [
                (EMAIL_VERIFIED, source(EMAIL)),
                ("iat", claims),
                ("exp", claims),
            ];
            let found = named
                .chain(others)
                .filter_map(|(name, source)| Some((name.to_owned(), claim(source, name)?.clone())));
            Value::Object(found.collect())
        })
    }

    pub fn caller(&self, claims: &Value) -> Result<Caller, Refusal> {
        let (name_claim, groups_claim) = (self.name_claim(), self.groups_claim());
        let name = claim(claims, name_claim).and_then(text_of);
        let name = name.filter(|name| is_name(name)).ok_or_else(|| {
            Refusal::Invalid(format!(
                "the token has no usable claim '{name_claim}': make the provider send it, or \
                 change name_claim in the masters' --oidc"
            ))
        })?;
        self.check_address(&name, claims)?;
        self.check_hosted_domain(&name, claims)?;
        let groups = claim(claims, groups_claim).filter(|it| !it.is_null());
        // Entra ID sends a link instead of more than 200 groups.
        if !claims["_claim_names"][groups_claim].is_null() {
            return Err(Refusal::Invalid(format!(
                "the provider left the claim '{groups_claim}' out of the token because of its \
                 size: make it send only the groups that are assigned to Caprock"
            )));
        }
        let groups = groups.map(texts_of);
        self.check_required(&name, text_of(&claims[EMAIL]), groups.as_ref())?;
        let issued = time(claims, "iat")?;
        Ok(Caller {
            principal: names::canonical(&format!("{PERSON}{name}")),
            missing_claim: groups.is_none().then(|| groups_claim.to_owned()),
            groups: Arc::new(groups.unwrap_or_default()),
            issued,
            expires: time(claims, "exp")?.min(issued.saturating_add(self.max_age())),
            run: None,
        })
    }

    fn check_required(
        &self,
        name: &str,
        address: Option<String>,
        groups: Option<&BTreeSet<String>>,
    ) -> Result<(), Refusal> {
        let cause = match (&self.required_groups, groups) {
            _ if !self.allows_address(&address.unwrap_or_default()) => {
                "the masters' --oidc requires an e-mail address in another domain".to_owned()
            }
            (Some(_), None) => format!(
                "the masters' --oidc requires a group, but the provider sent no claim '{}'",
                self.groups_claim()
            ),
            (Some(required), Some(groups)) if required.is_disjoint(groups) => {
                "the masters' --oidc requires a group that this account is not in".to_owned()
            }
            _ => return Ok(()),
        };
        Err(Refusal::Invalid(format!(
            "{name} may not log in: {cause}; ask an administrator"
        )))
    }

    fn allows_address(&self, address: &str) -> bool {
        let (_, domain) = address.rsplit_once('@').unwrap_or_default();
        allows_domain(self.required_domains.as_ref(), domain)
    }

    /// Returns why no person can have this name, which is given without its prefix.
    pub fn why_nobody_has(&self, name: &str) -> Option<&'static str> {
        match self.name_claim() {
            EMAIL if !name.contains('@') => Some("people are named by their e-mail addresses"),
            EMAIL if !self.allows_address(name) => {
                Some("its domain is not among the required_domains of the masters' --oidc")
            }
            _ => None,
        }
    }
}

fn allows_domain(required: Option<&BTreeSet<String>>, domain: &str) -> bool {
    required.is_none_or(|all| all.iter().any(|it| it.eq_ignore_ascii_case(domain)))
}

fn has(claims: &Value, name: &str) -> bool {
    claim(claims, name).is_some_and(|value| !texts_of(value).is_empty())
}
