//! The steps of a login, against providers with the habits of real ones.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use caprock_auth::jwt::{KeySet, SigningKey};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::RwLock;

use super::ANN;
use crate::api::{LoginProgress, LoginStep, LoginTokens};
use crate::{ClusterKey, Logins, Refusal, is_cluster_token, now};

const AUDIENCE: &str = "urn:caprock:test:login";

struct Request {
    path: String,
    form: BTreeMap<String, String>,
    has_basic: bool,
}

/// Changes the body of a response. It is an error if it has the field `error` or `status`.
type Habit = fn(&Provider, &Request, &mut Value);

/// A provider whose refresh tokens work once.
struct Provider {
    url: String,
    key: SigningKey,
    cluster_key: SigningKey,
    habit: Mutex<Habit>,
    /// The number of the valid refresh token.
    issued: Mutex<u32>,
    /// The token endpoint holds its responses back while this is locked.
    gate: RwLock<()>,
    logins: Logins,
}

impl Provider {
    async fn start(habit: Habit) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let provider = Arc::new(Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            key: SigningKey::generate().unwrap(),
            cluster_key: SigningKey::generate().unwrap(),
            habit: Mutex::new(habit),
            issued: Mutex::new(0),
            gate: RwLock::default(),
            logins: Logins::default(),
        });
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&secret, "secret").unwrap();
        let file = json!({"provider": {"issuer": provider.url, "client_id": "caprock",
            "client_secret_file": secret.path()}});
        provider.logins.load(Some(&file.to_string())).unwrap();
        let served = Arc::clone(&provider);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&served).serve(stream));
            }
        });
        provider
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while stream.read_line(&mut head).await.unwrap() > 2 {}
        let length = head
            .lines()
            .find_map(|it| it.strip_prefix("content-length: "));
        let mut form = vec![0; length.map_or(0, |it| it.parse().unwrap())];
        stream.read_exact(&mut form).await.unwrap();
        let request = Request {
            path: head.split(' ').nth(1).unwrap().to_owned(),
            form: oauth2::url::form_urlencoded::parse(&form)
                .into_owned()
                .collect(),
            has_basic: head.contains("authorization: Basic"),
        };
        let mut body = self.usual(&request);
        (self.habit.lock().unwrap())(&self, &request, &mut body);
        let usual_status = if body["error"].is_null() { 200 } else { 400 };
        let status = body["status"].as_u64().unwrap_or(usual_status);
        if request.path == "/token" && status == 200 {
            *self.issued.lock().unwrap() += 1;
            drop(self.gate.read().await);
        }
        let head = "connection: close\r\ncontent-type: application/json";
        let answer = format!("HTTP/1.1 {status} X\r\n{head}\r\n\r\n{body}");
        stream.write_all(answer.as_bytes()).await.unwrap();
    }

    fn usual(&self, request: &Request) -> Value {
        let (url, issued) = (&self.url, *self.issued.lock().unwrap());
        let is_used = |token: &String| *token != issued.to_string();
        match request.path.as_str() {
            "/keys" => json!(KeySet::of([&self.key])),
            "/userinfo" => profile(),
            "/device" => json!({"device_code": "d", "user_code": "u", "verification_uri": url,
                "expires_in": 60}),
            "/token" if request.form.get("refresh_token").is_some_and(is_used) => {
                json!({"error": "invalid_grant"})
            }
            "/token" => json!({"access_token": "a", "token_type": "Bearer",
                "id_token": self.id_token(profile()), "refresh_token": (issued + 1).to_string()}),
            _ => json!({"issuer": url, "jwks_uri": format!("{url}/keys"),
                "authorization_endpoint": url, "token_endpoint": format!("{url}/token"),
                "userinfo_endpoint": format!("{url}/userinfo"),
                "device_authorization_endpoint": format!("{url}/device")}),
        }
    }

    fn id_token(&self, mut claims: Value) -> String {
        (claims["iss"], claims["aud"]) = (self.url.as_str().into(), "caprock".into());
        (claims["iat"], claims["exp"]) = (now().into(), (now() + 600).into());
        self.key.sign(&claims).unwrap()
    }

    async fn step(&self, step: Value) -> Result<LoginProgress, Refusal> {
        let step: LoginStep = serde_json::from_value(step).unwrap();
        let key = ClusterKey {
            key: self.cluster_key.clone(),
            audience: AUDIENCE.to_owned(),
        };
        let key = Box::pin(async { Ok(key) });
        self.logins.step(step, key).await
    }

    async fn tokens(&self, step: Value) -> Result<LoginTokens, Refusal> {
        match self.step(step).await? {
            LoginProgress::Done(tokens) => Ok(tokens),
            _ => panic!("the login is not complete"),
        }
    }

    /// Returns the groups that a token gives to `ann`.
    async fn groups(&self, token: &str) -> Vec<String> {
        let keys = KeySet::of([&self.cluster_key]);
        let caller = match is_cluster_token(token) {
            true => self.logins.verify_cluster_token(token, &keys, AUDIENCE),
            false => self.logins.verify(token).await,
        };
        let caller = caller.unwrap();
        assert_eq!(caller.principal, ANN);
        caller.groups.iter().cloned().collect()
    }
}

fn profile() -> Value {
    json!({"sub": "1", "email": "ann@example.com", "groups": ["shop"]})
}

fn code() -> Value {
    json!({"step": "code", "redirect_uri": "http://127.0.0.1/", "code": "c", "verifier": "v"})
}

fn refresh(token: &str) -> Value {
    json!({"step": "refresh", "refresh_token": token})
}

fn omits_groups(provider: &Provider, request: &Request, body: &mut Value) {
    if request.path == "/token" {
        body["id_token"] =
            (provider.id_token(json!({"sub": "1", "email": "ann@example.com"}))).into();
    }
}

#[tokio::test]
async fn userinfo_supplies_what_the_id_token_lacks() {
    let habits: [(Habit, bool); 4] = [
        (|_, _, _| {}, false),
        (omits_groups, true),
        (
            |it, _, body| body["id_token"] = it.id_token(json!({"sub": "1"})).into(),
            true,
        ),
        (|_, _, body| body["id_token"] = Value::Null, true),
    ];
    for (habit, is_own) in habits {
        let provider = Provider::start(habit).await;
        let token = provider.tokens(refresh("0")).await.unwrap().token;
        assert_eq!(is_cluster_token(&token), is_own);
        assert_eq!(provider.groups(&token).await, ["shop"]);
        let foreign = KeySet::of([&provider.key]);
        assert!(
            (provider
                .logins
                .verify_cluster_token(&token, &foreign, AUDIENCE))
            .is_err()
        );
    }
}

#[tokio::test]
async fn userinfo_of_another_subject_is_not_used() {
    let provider = Provider::start(|provider, request, body| {
        omits_groups(provider, request, body);
        body["sub"] = "2".into();
    });
    let provider = provider.await;
    let token = provider.tokens(code()).await.unwrap().token;
    assert!(provider.groups(&token).await.is_empty());
}

#[tokio::test]
async fn address_is_refused_only_if_the_userinfo_marks_it_as_unverified() {
    let habits: [(Habit, bool); 5] = [
        (|_, _, body| body["email_verified"] = false.into(), false),
        (
            |provider, request, body| {
                omits_groups(provider, request, body);
                body["email_verified"] = "false".into();
            },
            false,
        ),
        (|_, _, body| body["email_verified"] = true.into(), true),
        (
            |_, _, body| {
                body["email"] = "new@example.com".into();
                body["email_verified"] = false.into();
            },
            true,
        ),
        (
            |_, request, body| {
                if request.path == "/userinfo" {
                    body["status"] = 503.into();
                }
            },
            true,
        ),
    ];
    for (number, (habit, is_accepted)) in habits.into_iter().enumerate() {
        let provider = Provider::start(habit).await;
        for step in [code(), refresh("1")] {
            assert_eq!(provider.tokens(step).await.is_ok(), is_accepted, "{number}");
        }
    }
}

#[tokio::test]
async fn device_logs_in_and_refreshes_as_a_public_client_if_the_secret_is_refused() {
    let provider = Provider::start(|_, request, body| {
        let has_secret = request.has_basic || request.form.contains_key("client_secret");
        if request.path == "/token" && has_secret != request.form.contains_key("code") {
            *body = json!({"error": "invalid_client", "status": 401});
        }
    });
    let provider = provider.await;
    let started = provider.step(json!({"step": "device"})).await;
    let Ok(LoginProgress::Confirm { device, .. }) = started else {
        panic!("{started:?}");
    };
    for step in [
        json!({"step": "poll", "device": device}),
        refresh("1"),
        code(),
    ] {
        assert_eq!(provider.tokens(step).await.unwrap().principal, ANN);
    }
    provider.tokens(refresh("expired")).await.unwrap_err();
    assert!(provider.logins.failures().is_empty());
}

#[tokio::test]
async fn outage_of_the_userinfo_neither_takes_groups_away_nor_ends_the_login() {
    let provider = Provider::start(omits_groups).await;
    provider.tokens(code()).await.unwrap();
    *provider.habit.lock().unwrap() = |provider, request, body| match request.path.as_str() {
        "/userinfo" => body["status"] = 503.into(),
        _ => omits_groups(provider, request, body),
    };
    let failed = provider.tokens(refresh("1")).await;
    assert!(matches!(failed, Err(Refusal::Unavailable(_))));
    *provider.habit.lock().unwrap() = omits_groups;
    let tokens = provider.tokens(refresh("1")).await.unwrap();
    assert_eq!(tokens.refresh_token.as_deref(), Some("3"));
    assert_eq!(provider.groups(&tokens.token).await, ["shop"]);
}

#[tokio::test]
async fn unusable_id_token_does_not_lose_the_new_refresh_token() {
    let provider = Provider::start(|_, _, body| body["id_token"] = "damaged".into()).await;
    let failed = provider.tokens(refresh("0")).await;
    assert!(matches!(failed, Err(Refusal::Invalid(_))));
    *provider.habit.lock().unwrap() = |_, _, _| {};
    let tokens = provider.tokens(refresh("0")).await.unwrap();
    assert_eq!(tokens.refresh_token.as_deref(), Some("2"));
}

#[tokio::test]
async fn slow_refresh_uses_its_token_once_and_the_next_attempt_gets_the_result() {
    let provider = Provider::start(|_, _, _| {}).await;
    let closed = provider.gate.write().await;
    for _ in 0..3 {
        let impatient = json!({"step": "refresh", "refresh_token": "0", "wait_seconds": 0});
        let progress = provider.step(impatient).await;
        assert!(matches!(progress, Ok(LoginProgress::Wait { .. })));
    }
    drop(closed);
    for _ in 0..2 {
        let tokens = provider.tokens(refresh("0")).await.unwrap();
        assert_eq!(tokens.refresh_token.as_deref(), Some("1"));
    }
    // Once the client has the result, the old token must not lead to newer ones.
    tokio::time::pause();
    tokio::time::advance(std::time::Duration::from_secs(31)).await;
    tokio::time::resume();
    let replayed = provider.tokens(refresh("0")).await;
    assert!(matches!(replayed, Err(Refusal::Invalid(_))));
}

#[tokio::test]
async fn every_grant_works_however_the_provider_wants_pkce_and_the_client() {
    fn require(request: &Request, body: &mut Value, holds: bool) {
        if !holds && !request.form.is_empty() {
            *body = json!({"error": "invalid_request"});
        }
    }
    let habits: [Habit; 4] = [
        |_, it, body| {
            let has = |name| it.form.contains_key(name);
            require(
                it,
                body,
                has("code_challenge") || has("code_verifier") || has("refresh_token"),
            );
        },
        |_, it, body| require(it, body, !it.form.contains_key("code_challenge")),
        |_, it, body| require(it, body, it.form.contains_key("client_secret")),
        |_, it, body| require(it, body, it.has_basic && !it.form.contains_key("client_id")),
    ];
    for habit in habits {
        let provider = Provider::start(habit).await;
        let started = provider.step(json!({"step": "device"})).await;
        let Ok(LoginProgress::Confirm { device, .. }) = started else {
            panic!("{started:?}");
        };
        for step in [
            json!({"step": "poll", "device": device}),
            code(),
            refresh("2"),
        ] {
            assert_eq!(provider.tokens(step).await.unwrap().principal, ANN);
        }
    }
}

#[tokio::test]
async fn consent_is_asked_for_only_if_the_provider_withholds_the_refresh_token() {
    let provider = Provider::start(|_, _, body| {
        (body["refresh_token"], body["scope"]) = (Value::Null, "openid email".into());
    });
    let provider = provider.await;
    let prompts = async |consent: Option<bool>| {
        let step = json!({"step": "browser", "redirect_uri": "http://a/", "consent": consent});
        match provider.step(step).await {
            Ok(LoginProgress::Redirect { url, .. }) => url.contains("prompt=consent"),
            other => panic!("{other:?}"),
        }
    };
    assert!(!prompts(None).await && prompts(Some(true)).await);
    assert!(provider.tokens(code()).await.unwrap().needs_consent);
    assert!(prompts(None).await && !prompts(Some(false)).await);
    let generous = Provider::start(|_, _, _| {}).await;
    assert!(!generous.tokens(code()).await.unwrap().needs_consent);
}

#[tokio::test]
async fn refused_client_is_a_failure_until_it_is_accepted() {
    let provider = Provider::start(|_, request, body| {
        if request.path == "/token" {
            *body = json!({"error": "invalid_client"});
        }
    });
    let provider = provider.await;
    provider.tokens(code()).await.unwrap_err();
    assert_eq!(provider.logins.failures().len(), 1);
    *provider.habit.lock().unwrap() = |_, _, _| {};
    provider.tokens(code()).await.unwrap();
    assert!(provider.logins.failures().is_empty());
}
