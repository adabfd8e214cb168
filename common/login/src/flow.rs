//! Performs the steps of a login at the provider. Clients therefore need neither its CA nor the
//! client secret, and the console calls no other origin.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::pin::Pin;

use caprock_auth::names::PERSON;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse,
    BasicTokenType,
};
use oauth2::{
    AsyncHttpClient, AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken,
    DeviceAuthorizationUrl, EndpointNotSet, EndpointSet, ErrorResponse, ExtraTokenFields,
    HttpRequest, HttpResponse, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RefreshToken,
    RequestTokenError, Scope, StandardDeviceAuthorizationResponse, StandardRevocableToken,
    StandardTokenResponse, TokenResponse, TokenUrl,
};
use serde::{Deserialize, Serialize};

use crate::api::{LoginProgress, LoginStep, LoginTokens};
use crate::config::Provider;
use crate::issuer::Metadata;
use crate::{Logins, Refusal, fetch};

const OFFLINE: &str = "offline_access";
/// Those of these scopes that the provider lists are requested by default.
const SCOPES: [&str; 5] = ["openid", "email", "profile", "groups", OFFLINE];

#[derive(Debug, Clone, Serialize, Deserialize)]
struct WithIdToken {
    id_token: Option<String>,
}

impl ExtraTokenFields for WithIdToken {}

type Issued = StandardTokenResponse<WithIdToken, BasicTokenType>;
type OAuth<Authorization = EndpointSet, Token = EndpointSet> = oauth2::Client<
    BasicErrorResponse,
    Issued,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    Authorization,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    Token,
>;

impl<'c> AsyncHttpClient<'c> for fetch::Client {
    type Error = Refusal;
    type Future = Pin<Box<dyn Future<Output = Result<HttpResponse, Refusal>> + Send + 'c>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(self.send(request))
    }
}

struct Flow<'a> {
    logins: &'a Logins,
    provider: &'a Provider,
    metadata: &'a Metadata,
    http: &'a fetch::Client,
    oauth: OAuth,
}

impl Logins {
    /// Performs one step of a person's login.
    pub async fn step(&self, step: LoginStep) -> Result<LoginProgress, Refusal> {
        let settings = self.settings.load_full();
        let provider = settings.config.provider.as_ref();
        let issuer = provider.and_then(|provider| settings.issuers.get(&provider.issuer));
        let Some((provider, issuer)) = provider.zip(issuer) else {
            return Err(invalid("the masters have no login provider: see --oidc"));
        };
        let Ok(_turn) = tokio::time::timeout(fetch::TIMEOUT, self.exchanges.acquire()).await else {
            let text = "too many logins are waiting for the provider: try again";
            return Err(Refusal::Unavailable(text.to_owned()));
        };
        let published = issuer.published().await?;
        let flow = Flow {
            logins: self,
            provider,
            metadata: &published.metadata,
            http: &issuer.client,
            oauth: client(provider, &published.metadata)?,
        };
        flow.step(step).await
    }
}

fn client(provider: &Provider, metadata: &Metadata) -> Result<OAuth, Refusal> {
    let authorization = endpoint(metadata.authorization_endpoint.as_deref(), "authorization")?;
    let token = endpoint(metadata.token_endpoint.as_deref(), "token")?;
    let id = ClientId::new(provider.client_id.clone());
    let mut client = OAuth::<EndpointNotSet, EndpointNotSet>::new(id)
        .set_auth_uri(AuthUrl::from_url(authorization))
        .set_token_uri(TokenUrl::from_url(token));
    if let Some(secret) = &provider.client_secret {
        client = client.set_client_secret(ClientSecret::new(secret.0.clone()));
    }
    let methods = metadata.token_endpoint_auth_methods_supported.as_deref();
    Ok(match is_offered(methods, "client_secret_basic") {
        true => client,
        false => client.set_auth_type(AuthType::RequestBody),
    })
}

fn endpoint(url: Option<&str>, kind: &str) -> Result<reqwest::Url, Refusal> {
    let url = url.ok_or_else(|| invalid(format!("the login provider has no {kind} endpoint")))?;
    fetch::secure_url(url).map_err(invalid)
}

/// A provider that publishes no list may support anything.
fn is_offered(listed: Option<&[String]>, wanted: &str) -> bool {
    listed.is_none_or(|listed| listed.iter().any(|it| it == wanted))
}

impl Flow<'_> {
    async fn step(&self, step: LoginStep) -> Result<LoginProgress, Refusal> {
        let issued = match step {
            LoginStep::Browser { redirect_uri } => return self.redirect(redirect_uri),
            LoginStep::Device => return self.start_device().await,
            LoginStep::Poll { device } => return self.poll(&device).await,
            LoginStep::Code {
                redirect_uri,
                code,
                verifier,
            } => {
                let oauth = self.returning_to(redirect_uri)?;
                let request = oauth.exchange_code(AuthorizationCode::new(code));
                let request = request.set_pkce_verifier(PkceCodeVerifier::new(verifier));
                request.request_async(self.http).await
            }
            LoginStep::Refresh { refresh_token } => {
                let token = RefreshToken::new(refresh_token);
                let request = self.oauth.exchange_refresh_token(&token);
                request.request_async(self.http).await
            }
        };
        self.finish(issued.map_err(refusal)?).await
    }

    fn scopes(&self) -> Vec<Scope> {
        let offered = self.metadata.scopes_supported.as_deref();
        let usual = SCOPES.into_iter().filter(|it| is_offered(offered, it));
        let usual = || usual.map(str::to_owned).collect();
        let names = self.provider.scopes.clone().unwrap_or_else(usual);
        names.into_iter().map(Scope::new).collect()
    }

    fn returning_to(&self, redirect_uri: String) -> Result<OAuth, Refusal> {
        let url = RedirectUrl::new(redirect_uri);
        let url = url.map_err(|error| invalid(format!("invalid redirect_uri: {error}")))?;
        Ok(self.oauth.clone().set_redirect_uri(url))
    }

    fn redirect(&self, redirect_uri: String) -> Result<LoginProgress, Refusal> {
        let (oauth, scopes) = (self.returning_to(redirect_uri)?, self.scopes());
        // The standard grants a refresh token only with this prompt.
        let is_offline = scopes.iter().any(|scope| scope.as_str() == OFFLINE);
        let consent = is_offline.then(|| ("prompt".to_owned(), "consent".to_owned()));
        let parameters = self.provider.parameters.clone();
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let request = oauth.authorize_url(CsrfToken::new_random);
        let mut request = request.add_scopes(scopes).set_pkce_challenge(challenge);
        for (name, value) in parameters.unwrap_or_else(|| BTreeMap::from_iter(consent)) {
            request = request.add_extra_param(name, value);
        }
        let (url, state) = request.url();
        Ok(LoginProgress::Redirect {
            url: url.into(),
            state: state.into_secret(),
            verifier: verifier.into_secret(),
        })
    }

    async fn start_device(&self) -> Result<LoginProgress, Refusal> {
        let url = self.metadata.device_authorization_endpoint.as_deref();
        let url = DeviceAuthorizationUrl::from_url(endpoint(url, "device authorization")?);
        let oauth = self.oauth.clone().set_device_authorization_url(url);
        let request = oauth.exchange_device_code().add_scopes(self.scopes());
        let started: StandardDeviceAuthorizationResponse =
            request.request_async(self.http).await.map_err(refusal)?;
        let complete = started.verification_uri_complete().map(|it| it.secret());
        Ok(LoginProgress::Confirm {
            url: complete.unwrap_or(started.verification_uri()).clone(),
            user_code: started.user_code().secret().clone(),
            device: serde_json::to_string(&started).map_err(invalid)?,
            interval_seconds: started.interval().as_secs(),
            expires_in_seconds: started.expires_in().as_secs(),
        })
    }

    /// Polls once: the library's loop is abandoned when it wants to sleep.
    async fn poll(&self, device: &str) -> Result<LoginProgress, Refusal> {
        let started = serde_json::from_str::<StandardDeviceAuthorizationResponse>(device).ok();
        // The library adds to the interval, which must not overflow.
        let started = started.filter(|it| u32::try_from(it.interval().as_secs()).is_ok());
        let started = started.ok_or_else(|| invalid("invalid device: start the login again"))?;
        let (sender, mut pauses) = tokio::sync::mpsc::channel(1);
        let sleep = move |pause: std::time::Duration| {
            sender.try_send(pause).ok();
            std::future::pending()
        };
        let request = self.oauth.exchange_device_access_token(&started);
        let issued = tokio::select! {
            issued = request.request_async(self.http, sleep, None) => issued,
            Some(pause) = pauses.recv() => {
                let slower_by_seconds = pause.saturating_sub(started.interval()).as_secs();
                return Ok(LoginProgress::Wait { slower_by_seconds });
            }
        };
        self.finish(issued.map_err(refusal)?).await
    }

    async fn finish(&self, issued: Issued) -> Result<LoginProgress, Refusal> {
        let token = issued.extra_fields().id_token.clone();
        let missing = "the login provider sent no ID token: check that it grants the scope openid";
        let token = token.ok_or_else(|| invalid(missing))?;
        let caller = self.logins.verify(&token).await?;
        if !caller.principal.starts_with(PERSON) {
            return Err(invalid("the ID token is not for the client_id in --oidc"));
        }
        let expires_in_seconds = caller.expires.saturating_sub(crate::now());
        Ok(LoginProgress::Done(LoginTokens {
            principal: caller.principal,
            token,
            refresh_token: issued.refresh_token().map(|it| it.secret().clone()),
            expires_in_seconds,
            // A master that misses one refresh learns of the next before the token expires.
            refresh_in_seconds: (expires_in_seconds * 2 / 5).max(1),
            authorities: Vec::new(),
        }))
    }
}

fn invalid(text: impl Display) -> Refusal {
    Refusal::Invalid(text.to_string())
}

fn refusal<T: ErrorResponse>(error: RequestTokenError<Refusal, T>) -> Refusal {
    let unusable = |cause: &dyn Display| {
        Refusal::Unavailable(format!("the login provider's answer is unusable: {cause}"))
    };
    match error {
        RequestTokenError::ServerResponse(it) => invalid(format!("the provider refused: {it}")),
        RequestTokenError::Request(refusal) => refusal,
        RequestTokenError::Parse(cause, _) => unusable(&cause),
        RequestTokenError::Other(cause) => unusable(&cause),
    }
}
