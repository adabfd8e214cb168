//! Logins against an issuer on the loopback interface.

mod flows;

use std::sync::Mutex;

use caprock_auth::jwt::{KeySet, SigningKey};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;

/// An issuer on the loopback interface. Without a key, it answers 503.
struct Fake {
    url: String,
    key: Mutex<Option<SigningKey>>,
    fetches: Mutex<usize>,
}

impl Fake {
    async fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let fake = Arc::new(Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            key: Mutex::new(SigningKey::generate().ok()),
            fetches: Mutex::new(0),
        });
        let served = Arc::clone(&fake);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (mut stream, mut head) = (BufReader::new(stream), String::new());
                while stream.read_line(&mut head).await.unwrap() > 2 {}
                let answer = served.answer(&head);
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
        });
        fake
    }

    fn answer(&self, head: &str) -> String {
        let (status, body) = match &*self.key.lock().unwrap() {
            None => (503, json!({})),
            Some(key) if head.starts_with("GET /keys") => {
                *self.fetches.lock().unwrap() += 1;
                (200, json!(KeySet::of([key])))
            }
            Some(_) => {
                let keys = format!("{}/keys", self.url);
                (200, json!({"issuer": self.url, "jwks_uri": keys}))
            }
        };
        format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}")
    }

    fn file(&self, branch: &str) -> String {
        let claims = json!({"repository": "acme/shop", "ref": branch, "protected": true});
        let pipeline =
            json!({"name": "deploy", "issuer": self.url, "audience": "ci", "claims": claims});
        json!({
            "provider": {"issuer": self.url, "client_id": "caprock"},
            "pipelines": [pipeline],
        })
        .to_string()
    }

    fn logins(&self) -> Logins {
        let logins = Logins::default();
        logins.load(Some(&self.file("refs/tags/*"))).unwrap();
        logins
    }

    /// Signs a token that is valid for a person and, with the audience `ci`, for the pipeline.
    fn token(&self, changes: &Value) -> String {
        let mut claims = json!({
            "iss": self.url, "aud": "caprock", "iat": now(), "exp": now() + 3600,
            "email": "ann@example.com", "groups": "shop",
            "repository": "acme/shop", "ref": "refs/tags/v1", "protected": "true",
        });
        let changes = changes.as_object().unwrap().clone();
        claims.as_object_mut().unwrap().extend(changes);
        let key = self.key.lock().unwrap();
        key.as_ref().unwrap().sign(&claims).unwrap()
    }
}

const ANN: &str = "oidc:ann@example.com";

#[test]
fn yaml_tag_is_reported_as_a_mistake() {
    let file = "{provider: {issuer: 'http://127.0.0.1:1', client_id: !env CLIENT}}";
    let mistakes = |text: &str| crate::self_contained(text, false).unwrap().1.join("; ");
    assert!(mistakes(file).contains("YAML tag in line 1"));
    assert_eq!(mistakes(&file.replace("!env ", "")), "");
}

#[test]
fn error_in_the_file_has_its_line_and_no_advice_for_programmers() {
    let pipeline = "pipelines:\n- name: a\n  claims:\n    ref:";
    for (file, expected) in [
        ("provider:\n  issuer: a\n  issuer: b", "line 3"),
        ("provider:\n  issuer: null", "line 2"),
        ("{}\n---\n{}", "single YAML document"),
        (&format!("{pipeline} null"), "line 4"),
        (&format!("{pipeline} a\n    ref: b"), "exactly one value"),
    ] {
        let path = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&path, file).unwrap();
        let error = Logins::default().load(path.path().to_str()).unwrap_err();
        let error = format!("{error:#}");
        assert!(error.contains(expected), "{error}");
        assert!(
            !error.contains("Option") && !error.contains("from_str"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn claims_decide_the_principal_or_the_refusal() {
    let fake = Fake::start().await;
    let logins = fake.logins();
    let unmatched = "no pipeline in the masters' --oidc matches";
    for (changes, expected) in [
        (json!({}), ANN),
        (json!({"email": "ops"}), "oidc:ops"),
        (json!({"email": "ci:deploy"}), "oidc:ci:deploy"),
        (json!({"email": "Ann@Example.COM"}), ANN),
        (
            json!({"aud": ["wiki", "caprock"], "azp": "caprock", "typ": "ID"}),
            ANN,
        ),
        (json!({"aud": ["wiki", "caprock"]}), "the token has several"),
        (json!({"azp": "wiki"}), "the token was issued to another"),
        (
            json!({"client_id": "wiki"}),
            "the token was issued to another",
        ),
        (
            json!({"azp": "caprock", "typ": "Bearer"}),
            "the token has the type",
        ),
        (json!({"token_use": "access"}), "the token has the type"),
        (json!({"events": {}}), "the token has the type"),
        (json!({"aud": "ci", "azp": "runner"}), "ci:deploy"),
        (json!({"email": "a\nb"}), "the token has no usable claim"),
        (json!({"email_verified": "false"}), "the provider has not"),
        (
            json!({"_claim_names": {"groups": "x"}}),
            "the provider left",
        ),
        (json!({"aud": "other"}), "the token is for another audience"),
        (json!({"iss": "https://other"}), "the masters' --oidc does"),
        (json!({"exp": now() - 1}), "the token has expired"),
        (json!({"iat": now() - 901}), "the token has expired"),
        (json!({"aud": "ci", "iat": now() - 901}), "ci:deploy"),
        (json!({"aud": "ci", "ref": "refs/heads/v1"}), unmatched),
        (json!({"aud": "ci", "repository": "acme/shop2"}), unmatched),
        (json!({"aud": "ci", "protected": null}), unmatched),
    ] {
        let verified = logins.verify(&fake.token(&changes)).await;
        let text = verified.map_or_else(|error| error.to_string(), |it| it.principal);
        assert!(text.starts_with(expected), "{changes}: {text}");
    }
    assert_eq!(*fake.fetches.lock().unwrap(), 1);
}

#[tokio::test]
async fn hosted_domain_admits_only_the_accounts_that_the_organization_manages() {
    let (fake, logins) = (Fake::start().await, Logins::default());
    let file = json!({"provider": {"issuer": fake.url, "client_id": "caprock",
        "required_hosted_domains": ["Example.com"]}});
    logins.load(Some(&file.to_string())).unwrap();
    for (claims, is_accepted) in [
        (json!({"hd": "example.com"}), true),
        (json!({"hd": "example.org"}), false),
        (json!({}), false),
    ] {
        let verified = logins.verify(&fake.token(&claims)).await;
        assert_eq!(verified.is_ok(), is_accepted, "{claims}");
    }
}

#[tokio::test]
async fn person_needs_a_required_domain_and_a_required_group() {
    let (fake, logins) = (Fake::start().await, Logins::default());
    let load = |domains: Value| {
        let provider = json!({"issuer": fake.url, "client_id": "caprock", "name_claim": "ref",
            "required_domains": domains, "required_groups": ["shop", "blog"]});
        logins.load(Some(&json!({ "provider": provider }).to_string()))
    };
    for invalid in [json!([]), json!(["@example.com"]), json!([""])] {
        assert!(load(invalid).is_err());
    }
    load(json!(["Example.com"])).unwrap();
    for (changes, is_accepted) in [
        (json!({}), true),
        (json!({"email": "ann@notexample.com"}), false),
        (json!({"email": "ann@example.com@other.example"}), false),
        (json!({"email": null}), false),
        (json!({"email_verified": false}), false),
        (json!({"groups": ["choir"]}), false),
        (json!({"groups": null}), false),
    ] {
        let verified = logins.verify(&fake.token(&changes)).await;
        assert_eq!(verified.is_ok(), is_accepted, "{changes}: {verified:?}");
    }
}

#[tokio::test]
async fn names_that_no_token_can_match_are_recognized() {
    let logins = Fake::start().await.logins();
    for (name, can_match) in [
        (ANN, true),
        ("group:shop", true),
        ("ci:deploy", true),
        ("oidc:ann", false),
        ("ci:deplyo", false),
    ] {
        assert_eq!(
            logins.why_no_token_matches(name).is_none(),
            can_match,
            "{name}"
        );
        assert!(Logins::default().why_no_token_matches(name).is_some());
    }
}

#[tokio::test]
async fn claims_of_a_pipeline_are_compared_as_they_are_written() {
    let fake = Fake::start().await;
    for (written, value, is_accepted) in [
        ("1.10", json!("1.10"), true),
        ("1.10", json!("1.1"), false),
        ("007", json!("007"), true),
        ("007", json!(7), false),
        ("7", json!(7), true),
        ("on", json!("on"), true),
        ("on", json!("true"), false),
        ("acme/*", json!(["other", "acme/ops"]), true),
        ("acme/*", json!(["other"]), false),
    ] {
        let (url, logins) = (&fake.url, Logins::default());
        let entry = format!("name: a, issuer: '{url}', audience: ci, claims: {{ref: {written} }}");
        let file = format!("{{pipelines: [{{{entry}}}]}}");
        logins.load(Some(&file)).unwrap();
        let token = fake.token(&json!({"aud": "ci", "ref": value}));
        let refusal = logins.verify(&token).await.err().map(|it| it.to_string());
        let names_claim = refusal.map(|it| it.ends_with(&format!("{value} as 'ref'")));
        assert_eq!(names_claim, (!is_accepted).then_some(true), "{written}");
    }
}

#[tokio::test]
async fn newest_token_decides_the_groups() {
    let fake = Fake::start().await;
    let logins = fake.logins();
    let many: Vec<String> = (0..2000).map(|number| format!("g{number}")).collect();
    let old = fake.token(&json!({"iat": now() - 60, "groups": many}));
    for (token, count) in [(&old, 2000), (&fake.token(&json!({})), 1), (&old, 1)] {
        logins.verify(token).await.unwrap();
        assert_eq!(logins.callers.groups()[ANN].len(), count);
    }
    assert!(!logins.callers.has_expired(ANN, now() + 870));
    assert!(logins.callers.has_expired(ANN, now() + 900));
    assert!(!logins.callers.has_expired("ann", now() + 900));
    logins.callers.forget_old(now() + 2 * 3600);
    assert!(logins.callers.groups().is_empty());
}

#[tokio::test]
async fn new_key_is_fetched_once_for_many_tokens_and_replaces_the_old_one() {
    let fake = Fake::start().await;
    let (logins, old) = (fake.logins(), fake.token(&json!({})));
    let started = std::time::Instant::now();
    logins.verify(&old).await.unwrap();
    *fake.key.lock().unwrap() = SigningKey::generate().ok();
    let new = fake.token(&json!({}));
    let all = futures::future::join_all((0..20).map(|_| logins.verify(&new))).await;
    assert!(all.iter().all(Result::is_ok));
    assert_eq!(*fake.fetches.lock().unwrap(), 2);
    assert!(started.elapsed() >= Duration::from_secs(2));
    assert_eq!(logins.verify(&old).await, Err(Rejected::UnknownKey.into()));
}

#[tokio::test]
async fn known_keys_outlast_an_outage_and_a_reload() {
    let fake = Fake::start().await;
    let logins = fake.logins();
    let [person, pipeline] = ["caprock", "ci"].map(|aud| fake.token(&json!({"aud": aud})));
    logins.verify(&pipeline).await.unwrap();
    *fake.key.lock().unwrap() = None;
    logins.verify(&person).await.unwrap();
    let restarted = fake.logins();
    let verified = restarted.verify(&person).await;
    assert!(matches!(verified, Err(Refusal::Unavailable(_))));
    assert_eq!([&logins, &restarted].map(|it| it.failures().len()), [0, 1]);

    logins.load(Some(&fake.file("refs/heads/main"))).unwrap();
    let has_expired = |name| logins.callers.has_expired(name, now());
    assert_eq!([ANN, "ci:deploy"].map(has_expired), [false, true]);
    assert!(logins.verify(&pipeline).await.is_err());
    assert!(logins.load(Some("{\"pipeline\": []}")).is_err());
    logins.verify(&person).await.unwrap();
}

#[test]
fn unsafe_files_are_rejected() {
    let file = |issuer: &str, audience: &str, claims: Value| {
        let file = json!({
            "provider": {"issuer": "https://id", "client_id": "caprock", "max_age": "5mins"},
            "pipelines": [{"name": "a", "issuer": issuer, "audience": audience, "claims": claims}],
        });
        Config::read(&file.to_string()).is_ok()
    };
    assert!(file("https://id", "ci", json!({"project_id": 7})));
    assert!(!file("https://id", "caprock", json!({"project_id": 7})));
    assert!(!file("http://id", "ci", json!({"project_id": 7})));
    for claims in [json!({}), json!({"sub": "*"}), json!({"ref": ["a"]})] {
        assert!(!file("https://id", "ci", claims));
    }
}
