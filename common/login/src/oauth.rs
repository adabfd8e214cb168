//! The requests of OAuth 2 to the provider.

use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;

use oauth2::basic::{
    BasicErrorResponse, BasicErrorResponseType, BasicRevocationErrorResponse,
    BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::{
    AsyncHttpClient, AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken,
    DeviceAuthorizationUrl, DeviceCodeErrorResponse, DeviceCodeErrorResponseType, EndpointNotSet,
    EndpointSet, ErrorResponse, ExtraTokenFields, HttpRequest, HttpResponse, PkceCodeChallenge,
    PkceCodeVerifier, RedirectUrl, RefreshToken, RequestTokenError, Scope,
    StandardDeviceAuthorizationResponse, StandardRevocableToken, StandardTokenResponse,
    TokenResponse, TokenUrl,
};
use serde::{Deserialize, Serialize};

use crate::api::LoginProgress;
use crate::config::Provider;
use crate::issuer::{Issuer, Published};
use crate::{Refusal, fetch};

const OFFLINE: &str = "offline_access";
/// Those of these scopes that the provider lists are requested by default.
const SCOPES: [&str; 5] = ["openid", "email", "profile", "groups", OFFLINE];
const PROMPT: &str = "prompt";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct WithIdToken {
    pub id_token: Option<String>,
}

impl ExtraTokenFields for WithIdToken {}

pub(crate) type Issued = StandardTokenResponse<WithIdToken, BasicTokenType>;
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

/// What a client exchanges for tokens.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Grant {
    Code {
        redirect_uri: String,
        code: String,
        verifier: String,
    },
    Device(String),
    Refresh(String),
}

pub(crate) enum Exchanged {
    Issued(Issued),
    /// The user has not confirmed the code of a device yet.
    Pending {
        slower_by_seconds: u64,
    },
}

/// Where a request names the client. Some providers read it only from the form, whatever their
/// metadata says, and others refuse a request that names it twice.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Style {
    Header,
    HeaderAndForm,
    Form,
    /// In the form, without the secret. Entra ID treats a login on a device as that of a public
    /// client, and refuses its requests if they have one (AADSTS700025).
    Public,
}

/// The state of a login on another device, which the client keeps.
#[derive(Serialize, Deserialize)]
struct Device {
    #[serde(flatten)]
    started: StandardDeviceAuthorizationResponse,
    verifier: Option<String>,
    style: Option<Style>,
}

/// The cluster's client at the provider.
pub(crate) struct Client {
    pub provider: Provider,
    pub issuer: Arc<Issuer>,
    pub published: Arc<Published>,
}

impl Client {
    fn oauth(&self, style: Style) -> Result<OAuth, Refusal> {
        let metadata = &self.published.metadata;
        let authorization = endpoint(metadata.authorization_endpoint.as_deref(), "authorization")?;
        let token = endpoint(metadata.token_endpoint.as_deref(), "token")?;
        let id = ClientId::new(self.provider.client_id.clone());
        let mut client = OAuth::<EndpointNotSet, EndpointNotSet>::new(id)
            .set_auth_uri(AuthUrl::from_url(authorization))
            .set_token_uri(TokenUrl::from_url(token));
        if let Some(secret) = &self.provider.client_secret
            && style != Style::Public
        {
            client = client.set_client_secret(ClientSecret::new(secret.0.clone()));
        }
        Ok(match style {
            Style::Header | Style::HeaderAndForm => client,
            Style::Form | Style::Public => client.set_auth_type(AuthType::RequestBody),
        })
    }

    /// Returns those of these styles that are worth trying.
    fn styles(&self, styles: &'static [Style]) -> &'static [Style] {
        let methods = &self
            .published
            .metadata
            .token_endpoint_auth_methods_supported;
        let takes_header = is_offered(methods.as_deref(), "client_secret_basic");
        match takes_header && self.provider.client_secret.is_some() {
            true => styles,
            false => &[Style::Form],
        }
    }

    /// Returns the style to try after the provider has refused the client with its secret.
    fn without_secret(&self) -> Option<Style> {
        self.provider.client_secret.as_ref().map(|_| Style::Public)
    }

    fn scopes(&self) -> Vec<Scope> {
        let offered = self.published.metadata.scopes_supported.as_deref();
        let usual = SCOPES.into_iter().filter(|it| is_offered(offered, it));
        let usual = || usual.map(str::to_owned).collect();
        let names = self.provider.scopes.clone().unwrap_or_else(usual);
        names.into_iter().map(Scope::new).collect()
    }

    /// Returns whether the provider has dropped the scope for a refresh token, as the standard lets
    /// it do without `prompt=consent`. That prompt is no default, because some providers refuse it.
    pub fn needs_consent(&self, issued: &Issued) -> bool {
        let has_offline = |scopes: &[Scope]| scopes.iter().any(|it| it.as_str() == OFFLINE);
        issued.refresh_token().is_none()
            && has_offline(&self.scopes())
            && issued.scopes().is_some_and(|granted| !has_offline(granted))
            && self.provider.parameters.is_none()
    }

    pub fn redirect(&self, redirect_uri: &str, consent: bool) -> Result<LoginProgress, Refusal> {
        let oauth = returning_to(self.oauth(Style::Form)?, redirect_uri)?;
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let request = oauth.authorize_url(CsrfToken::new_random);
        let mut request = request
            .add_scopes(self.scopes())
            .set_pkce_challenge(challenge);
        if consent && self.provider.parameters.is_none() {
            request = request.add_extra_param(PROMPT, "consent");
        }
        for (name, value) in self.provider.parameters.iter().flatten() {
            request = request.add_extra_param(name, value);
        }
        let (url, state) = request.url();
        Ok(LoginProgress::Redirect {
            url: url.into(),
            state: state.into_secret(),
            verifier: verifier.into_secret(),
        })
    }

    /// Starts a login on another device. RFC 8628 knows no PKCE, so some providers require it and
    /// others refuse it. A refused request has no effect, so each variant is tried.
    pub async fn start_device(&self) -> Result<LoginProgress, Refusal> {
        let metadata = &self.published.metadata;
        let url = metadata.device_authorization_endpoint.as_deref();
        let url = DeviceAuthorizationUrl::from_url(endpoint(url, "device authorization")?);
        let mut methods = metadata.code_challenge_methods_supported.iter().flatten();
        let lists_pkce = methods.any(|it| it == "S256");
        let mut first = None;
        for uses_pkce in [lists_pkce, !lists_pkce] {
            for &style in self.styles(&[Style::HeaderAndForm, Style::Header, Style::Form]) {
                let oauth = self.oauth(style)?.set_device_authorization_url(url.clone());
                let mut request = oauth.exchange_device_code().add_scopes(self.scopes());
                if style == Style::HeaderAndForm {
                    request = request.add_extra_param("client_id", &self.provider.client_id);
                }
                let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
                if uses_pkce {
                    request = request
                        .add_extra_param("code_challenge", challenge.as_str())
                        .add_extra_param("code_challenge_method", "S256");
                }
                match request.request_async(&self.issuer.client).await {
                    Ok(started) => {
                        return confirmation(&Device {
                            started,
                            verifier: uses_pkce.then(|| verifier.into_secret()),
                            style: Some(style),
                        });
                    }
                    Err(RequestTokenError::Request(refusal)) => return Err(refusal),
                    Err(error) => first = first.or(Some(refusal(error))),
                }
            }
        }
        Err(first.expect("at least one variant was tried"))
    }

    /// Exchanges a grant. `refresh_token` replaces that of the grant.
    pub async fn exchange(
        &self,
        grant: &Grant,
        refresh_token: Option<&RefreshToken>,
    ) -> Result<Exchanged, Refusal> {
        let (http, mut first) = (&self.issuer.client, None);
        let styles = self.styles(&[Style::Header, Style::Form]).iter().copied();
        // A refresh token does not tell from which kind of login it comes.
        let is_refresh = matches!(grant, Grant::Refresh(_));
        for style in styles.chain(self.without_secret().filter(|_| is_refresh)) {
            let oauth = self.oauth(style)?;
            let issued = match grant {
                Grant::Device(device) => return self.poll(device, style).await,
                Grant::Code {
                    redirect_uri,
                    code,
                    verifier,
                } => {
                    let oauth = returning_to(oauth, redirect_uri)?;
                    let request = oauth.exchange_code(AuthorizationCode::new(code.clone()));
                    let request =
                        request.set_pkce_verifier(PkceCodeVerifier::new(verifier.clone()));
                    request.request_async(http).await
                }
                Grant::Refresh(token) => {
                    let token = RefreshToken::new(token.clone());
                    let request = oauth.exchange_refresh_token(refresh_token.unwrap_or(&token));
                    request.request_async(http).await
                }
            };
            let error = match issued {
                Ok(issued) => {
                    // A public client proves nothing about the secret.
                    if style != Style::Public {
                        self.issuer.note_client(None);
                    }
                    return Ok(Exchanged::Issued(issued));
                }
                Err(RequestTokenError::ServerResponse(error)) if is_about_client(&error) => error,
                Err(RequestTokenError::ServerResponse(error))
                    if style == Style::Public
                        && *error.error() != BasicErrorResponseType::InvalidGrant =>
                {
                    error
                }
                Err(error) => return Err(refusal(error)),
            };
            first = first.or(Some(error));
        }
        let error = first.expect("at least one style was tried");
        if *error.error() == BasicErrorResponseType::InvalidClient {
            self.issuer.note_client(Some(&self.provider.client_id));
        }
        Err(refusal(RequestTokenError::ServerResponse(error)))
    }

    async fn poll(&self, device: &str, usual: Style) -> Result<Exchanged, Refusal> {
        let device = serde_json::from_str::<Device>(device).ok();
        // The library adds to the interval, which must not overflow.
        let device = device.filter(|it| u32::try_from(it.started.interval().as_secs()).is_ok());
        let device = device.ok_or_else(|| invalid("invalid device: start the login again"))?;
        let mut first = None;
        for style in std::iter::once(device.style.unwrap_or(usual)).chain(self.without_secret()) {
            let refused = DeviceCodeErrorResponseType::Basic(BasicErrorResponseType::InvalidClient);
            match self.poll_once(&device, style).await {
                Err(RequestTokenError::ServerResponse(error)) if *error.error() == refused => {
                    first = first.or(Some(error));
                }
                other => return other.map_err(refusal),
            }
        }
        let error = first.expect("at least one style was tried");
        Err(refusal(RequestTokenError::ServerResponse(error)))
    }

    /// The library's loop is abandoned when it wants to sleep.
    async fn poll_once(
        &self,
        device: &Device,
        style: Style,
    ) -> Result<Exchanged, RequestTokenError<Refusal, DeviceCodeErrorResponse>> {
        let (sender, mut pauses) = tokio::sync::mpsc::channel(1);
        let sleep = move |pause: std::time::Duration| {
            sender.try_send(pause).ok();
            std::future::pending()
        };
        let oauth = self.oauth(style).map_err(RequestTokenError::Request)?;
        let mut request = oauth.exchange_device_access_token(&device.started);
        if style == Style::HeaderAndForm {
            request = request.add_extra_param("client_id", &self.provider.client_id);
        }
        if let Some(verifier) = &device.verifier {
            request = request.add_extra_param("code_verifier", verifier);
        }
        tokio::select! {
            issued = request.request_async(&self.issuer.client, sleep, None) => {
                issued.map(Exchanged::Issued)
            }
            Some(pause) = pauses.recv() => {
                let slower_by_seconds = pause.saturating_sub(device.started.interval()).as_secs();
                Ok(Exchanged::Pending { slower_by_seconds })
            }
        }
    }
}

fn confirmation(device: &Device) -> Result<LoginProgress, Refusal> {
    let started = &device.started;
    let complete = started.verification_uri_complete().map(|it| it.secret());
    Ok(LoginProgress::Confirm {
        url: complete.unwrap_or(started.verification_uri()).clone(),
        user_code: started.user_code().secret().clone(),
        device: serde_json::to_string(device).map_err(invalid)?,
        interval_seconds: started.interval().as_secs(),
        expires_in_seconds: started.expires_in().as_secs(),
    })
}

fn returning_to(oauth: OAuth, redirect_uri: &str) -> Result<OAuth, Refusal> {
    let url = RedirectUrl::new(redirect_uri.to_owned());
    let url = url.map_err(|error| invalid(format!("invalid redirect_uri: {error}")))?;
    Ok(oauth.set_redirect_uri(url))
}

/// Returns whether the provider has not accepted the client, and so has not used up the grant.
fn is_about_client(error: &BasicErrorResponse) -> bool {
    use BasicErrorResponseType::{InvalidClient, InvalidRequest};
    matches!(error.error(), InvalidClient | InvalidRequest)
}

fn endpoint(url: Option<&str>, kind: &str) -> Result<reqwest::Url, Refusal> {
    let url = url.ok_or_else(|| invalid(format!("the login provider has no {kind} endpoint")))?;
    fetch::secure_url(url).map_err(invalid)
}

/// A provider that publishes no list may support anything.
fn is_offered(listed: Option<&[String]>, wanted: &str) -> bool {
    listed.is_none_or(|listed| listed.iter().any(|it| it == wanted))
}

pub(crate) fn invalid(text: impl Display) -> Refusal {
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
