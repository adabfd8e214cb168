//! Parsing of Docker configurations.

use proptest::prelude::*;

use super::*;

/// The Base64 encoding of `alice:s3cret`.
const AUTH: &str = "YWxpY2U6czNjcmV0";
const TIMEOUT: Duration = Duration::from_secs(30);

fn alice() -> Option<Login> {
    Some(Login::Password {
        user: "alice".into(),
        password: "s3cret".into(),
    })
}

fn found(config: &str, registry: &str) -> Option<Login> {
    let logins = Logins::parse(config).unwrap_or_else(|error| panic!("{config}: {error}"));
    logins.stored(registry, "a/b")
}

#[test]
fn registry_keys_match_in_all_spellings() {
    let cases = [
        ("https://index.docker.io/v1/", DOCKER_HUB),
        ("index.docker.io", DOCKER_HUB),
        ("docker.io", DOCKER_HUB),
        ("https://registry-1.docker.io/v2/", DOCKER_HUB),
        ("h.com:5000", "h.com:5000"),
        ("http://H.com:5000/", "h.com:5000"),
        ("https://h.com:443/v2/", "h.com"),
        ("h.com/a", "h.com"),
        ("https://h.com/v2/a/", "h.com"),
    ];
    for (key, registry) in cases {
        let config = format!(r#"{{"auths": {{"{key}": {{"auth": "{AUTH}"}}}}}}"#);
        assert_eq!(found(&config, registry), alice(), "{key}");
        assert_eq!(found(&config, "other.com"), None, "{key}");
        // A password for one port does not apply to another port.
        assert_eq!(found(&config, "h.com:7"), None, "{key}");
    }
}

#[test]
fn all_login_formats_are_parsed() {
    let forms = [
        format!(r#"{{"auths": {{"h": {{"auth": "{AUTH}", "email": "a@b"}}}}}}"#),
        format!(r#"{{"Auths": {{"h": {{"Auth": "{AUTH}"}}}}, "HttpHeaders": {{}}}}"#),
        // This is the older `.dockercfg` format.
        format!(r#"{{"h": {{"auth": "{AUTH}", "email": ""}}, "detachKeys": "ctrl-z"}}"#),
        r#"{"auths": {"h": {"username": "alice", "password": "s3cret"}}}"#.into(),
        r#"{"auths": {"h": {"auth": "", "username": "alice", "password": "s3cret"}}}"#.into(),
        // This is the output of `echo alice:s3cret | base64`, wrapped over two lines.
        r#"{"auths": {"h": {"auth": "YWxpY2U6\nczNjcmV0Cg=="}}}"#.into(),
        r#"{"auths": {"h": {"auth": "YWxpY2U6czNjcmV0Cg"}}}"#.into(),
        format!("\u{feff}\r\n{{\"auths\": {{\"h\": {{\"auth\": \"{AUTH}\"}}}}}}\r\n"),
    ];
    for form in &forms {
        assert_eq!(found(form, "h"), alice(), "{form}");
        assert_eq!(found(&BASE64.encode(form.trim()), "h"), alice(), "{form}");
    }
    let token = r#"{"auths": {"h": {"auth": "MDAwOg==", "identitytoken": "t"}}}"#;
    assert_eq!(found(token, "h"), Some(Login::IdentityToken("t".into())));
    let token = r#"{"auths": {"h": {"registrytoken": "t"}}}"#;
    assert_eq!(found(token, "h"), Some(Login::RegistryToken("t".into())));
    for nothing in ["", "{}", r#"{"auths": {"h": {}}}"#, r#"{"auths": null}"#] {
        assert_eq!(found(nothing, "h"), None, "{nothing}");
    }
}

#[test]
fn login_with_the_longest_repository_prefix_wins() {
    let config = r#"{"auths": {
        "h": {"username": "all", "password": "1"},
        "h/a": {"username": "a", "password": "2"},
        "h/a/bc": {"username": "bc", "password": "3"}}}"#;
    let login = found(config, "h").unwrap();
    assert!(matches!(login, Login::Password { user, .. } if user == "a"));
}

#[test]
fn errors_name_their_location_and_reveal_no_secret() {
    let cases = [
        (r#"{"auths": "#, "line 1"),
        ("[]", "expected a JSON object"),
        (r#"{"auths": []}"#, "'auths' must be an object"),
        (
            r#"{"auths": {"h.com": "secret"}}"#,
            "'h.com': expected a JSON object",
        ),
        (
            r#"{"auths": {"h.com": {"auth": "secret!"}}}"#,
            "'h.com': 'auth' must be",
        ),
        (
            r#"{"auths": {"h.com": {"auth": "c2VjcmV0"}}}"#,
            "user:password",
        ),
        (
            r#"{"auths": {"h.com": {"username": "alice"}}}"#,
            "'password' is missing",
        ),
        (
            r#"{"auths": {"h.com": {"auth": 7}}}"#,
            "'auth' must be a string",
        ),
        (r#"{"credsStore": 1}"#, "'credsStore'"),
    ];
    for (config, cause) in cases {
        let error = Logins::parse(config).expect_err(config).to_string();
        assert!(error.contains(cause), "{config}: {error}");
        assert!(!error.contains("secret"), "{error}");
    }
    let shown = format!("{:?}", alice());
    assert!(!shown.contains("s3cret"), "{shown}");
}

#[tokio::test]
async fn only_the_operators_configuration_runs_credential_helpers() {
    let config =
        r#"{"auths": {"h": {}}, "credsStore": "is-not-there", "credHelpers": {"k": "x/y"}}"#;
    let logins = Logins::parse(config).unwrap();
    let refused = logins
        .find("h", "a", false, TIMEOUT)
        .await
        .unwrap_err()
        .to_string();
    assert!(refused.contains("'is-not-there'"), "{refused}");
    let missing = logins
        .find("h", "a", true, TIMEOUT)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        missing.contains("docker-credential-is-not-there"),
        "{missing}"
    );
    let path = logins
        .find("k", "a", true, TIMEOUT)
        .await
        .unwrap_err()
        .to_string();
    assert!(path.contains("docker-credential-x/y"), "{path}");
}

proptest! {
    #[test]
    fn parsing_never_panics(text in "\\PC*") {
        let _ = Logins::parse(&text);
    }
}
