//! Pulls from correct registries.

use serde_json::json;

use super::*;
use crate::testing::{self, Access, TestRegistry};

const SECRET: &str = "s:3cret";

fn login(registry: &TestRegistry, password: &str) -> String {
    let address = registry.address();
    let login = json!({"username": "alice", "password": password});
    json!({"auths": {address: login}}).to_string()
}

fn alice() -> (String, String) {
    ("alice".into(), SECRET.into())
}

fn blobs(requests: &[testing::Request]) -> usize {
    let blobs = requests
        .iter()
        .filter(|request| request.path.contains("/blobs/"));
    blobs.count()
}

#[tokio::test]
async fn an_image_is_pulled_once_and_kept() {
    let registry = TestRegistry::start(Access::Everybody);
    let mut made = image(&["gzip", "zstd", "plain"]);
    made.config = json!({"Env": ["A=b"], "Cmd": ["x"], "Volumes": {"/v": {}}, "Entrypoint": null});
    let name = registry.push("a/b:1", &made);
    let given = Given::new();
    let first = given.pull(&name).await.unwrap();
    assert_eq!(contents(&first), ["gzip", "zstd", "plain"]);
    assert_eq!(first.config.env().as_deref(), Some(&["A=b".to_owned()][..]));
    assert!(first.digest.starts_with("sha256:"));
    let asked = registry.requests().len();
    let again = given.pull(&name).await.unwrap();
    assert_eq!(
        (&again.layers, &again.digest),
        (&first.layers, &first.digest)
    );
    assert_eq!(registry.requests().len(), asked);

    // A restarted agent also finds the image.
    let Given { dir, images } = given;
    drop((images, first, again));
    let images = open_again(dir.path()).await;
    let kept = images.provide(&Request::new(&name), |_| {}).await.unwrap();
    assert_eq!(contents(&kept), ["gzip", "zstd", "plain"]);
    assert_eq!(kept.config.cmd().as_deref(), Some(&["x".to_owned()][..]));
    assert_eq!(registry.requests().len(), asked);
}

#[tokio::test]
async fn forced_pull_follows_a_moved_tag() {
    let registry = TestRegistry::start(Access::Everybody);
    let given = Given::new();
    let name = registry.push("x", &image(&["base", "old"]));
    given.pull(&name).await.unwrap();
    registry.push("x", &image(&["base", "new"]));
    assert_eq!(contents(&given.pull(&name).await.unwrap()), ["base", "old"]);
    let forced = Request {
        force_pull: true,
        ..Request::new(&name)
    };
    let before = blobs(&registry.requests());
    let pulled = given.provide(&forced).await.unwrap();
    assert_eq!(contents(&pulled), ["base", "new"]);
    // Only the configuration and one layer are fetched, because the other layer is stored.
    assert_eq!(blobs(&registry.requests()) - before, 2);
    assert_eq!(contents(&given.pull(&name).await.unwrap()), ["base", "new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_pulls_share_downloads() {
    let registry = TestRegistry::start(Access::Everybody);
    let same = registry.push("same:1", &image(&["base", "a"]));
    let other = registry.push("other:1", &image(&["base", "b"]));
    let given = Given::new();
    let (a, b, c) = tokio::join!(given.pull(&same), given.pull(&same), given.pull(&other));
    let (a, b, c) = (a.unwrap(), b.unwrap(), c.unwrap());
    assert_eq!(a.layers, b.layers);
    assert_eq!(a.layers[0], c.layers[0]);
    let requests = registry.requests();
    let manifests = requests.iter().filter(|r| r.path.contains("/manifests/"));
    assert_eq!(manifests.count(), 2);
    // Two configurations and three layers are fetched.
    assert_eq!(blobs(&requests), 5);
}

#[tokio::test]
async fn image_is_pulled_by_digest() {
    let registry = TestRegistry::start(Access::Everybody);
    let name = registry.push("x:1", &image(&["one"]));
    let given = Given::new();
    let by_tag = given.pull(&name).await.unwrap();
    let by_digest = format!("{name}@{}", by_tag.digest);
    let same = given.pull(&by_digest).await.unwrap();
    assert_eq!(same.layers, by_tag.layers);
    let wrong = format!("{name}@sha256:{}", "0".repeat(64));
    let error = given.pull(&wrong).await.unwrap_err().to_string();
    assert!(
        error.contains("no such image (manifest unknown)"),
        "{error}"
    );
}

#[tokio::test]
async fn index_resolves_to_the_host_platform() {
    let registry = TestRegistry::start(Access::Everybody);
    let (right, wrong) = (image(&["right"]), image(&["wrong"]));
    registry.push("x:right", &right);
    registry.push("x:wrong", &wrong);
    let here = oci_spec::image::Arch::default().to_string();
    let platforms = [
        (&wrong, json!({"os": "windows", "architecture": here})),
        (&right, json!({"os": "linux", "architecture": here})),
    ];
    let name = registry.push_index("x:all", &platforms);
    let given = Given::new();
    assert_eq!(contents(&given.pull(&name).await.unwrap()), ["right"]);
    let name = registry.push_index("x:none", &platforms[..1]);
    let error = given.pull(&name).await.unwrap_err().to_string();
    assert!(
        error.contains(&format!("not available for linux/{here}, only for windows")),
        "{error}"
    );
}

#[tokio::test]
async fn password_logins_come_from_the_pull_secret_or_the_agent() {
    let (user, password) = alice();
    let registry = TestRegistry::start(Access::Password(user, password));
    let name = registry.push("a/b:1", &image(&["secret"]));

    let error = Given::new().pull(&name).await.unwrap_err().to_string();
    assert!(error.contains("needs a login"), "{error}");

    let wrong = login(&registry, "wrong");
    let given = Given::with(|settings| settings.docker_config = Some(wrong));
    let error = given.pull(&name).await.unwrap_err().to_string();
    assert!(error.contains("denies 'alice' access to 'a/b'"), "{error}");
    assert!(!error.contains("wrong"), "{error}");

    // A task's pull secret takes precedence over the agent's configuration.
    let with_secret = Request {
        pull_secret: Some(login(&registry, SECRET).into_bytes()),
        ..Request::new(&name)
    };
    assert_eq!(
        contents(&given.provide(&with_secret).await.unwrap()),
        ["secret"]
    );

    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, login(&registry, SECRET)).unwrap();
    let path = config.path().to_str().unwrap().to_owned();
    let given = Given::with(|settings| settings.docker_config = Some(path));
    assert_eq!(contents(&given.pull(&name).await.unwrap()), ["secret"]);

    let broken = Request {
        pull_secret: Some(b"alice:secret".to_vec()),
        ..Request::new(format!("{name}2"))
    };
    let error = given.provide(&broken).await.unwrap_err().to_string();
    assert!(
        error.contains("the pull secret is not a valid Docker configuration"),
        "{error}"
    );
}

#[tokio::test]
async fn token_authentication_works_with_each_kind_of_login() {
    let open = TestRegistry::start(Access::Token(None, None));
    let name = open.push("a/b:1", &image(&["public"]));
    assert_eq!(
        contents(&Given::new().pull(&name).await.unwrap()),
        ["public"]
    );
    let asked = open
        .requests()
        .into_iter()
        .find(|r| r.path.starts_with("/token"));
    let asked = asked.unwrap().path;
    let expected = "/token?scope=repository%3Aa%2Fb%3Apull&service=test%2C+it+is";
    assert_eq!(asked, expected);

    let closed = TestRegistry::start(Access::Token(Some(alice()), Some("identity".into())));
    let name = closed.push("x", &image(&["private"]));
    let error = Given::new().pull(&name).await.unwrap_err().to_string();
    assert!(
        error.contains("no token without a login (wrong user or password)"),
        "{error}"
    );
    let right = login(&closed, SECRET);
    let identity = json!({"auths": {closed.address(): {"identitytoken": "identity"}}});
    for config in [right, identity.to_string()] {
        let given = Given::with(|settings| settings.docker_config = Some(config));
        assert_eq!(contents(&given.pull(&name).await.unwrap()), ["private"]);
    }
    let wrong = login(&closed, "wrong");
    let given = Given::with(|settings| settings.docker_config = Some(wrong));
    let error = given.pull(&name).await.unwrap_err().to_string();
    assert!(error.contains("refuses the login of 'alice'"), "{error}");
}

#[tokio::test]
async fn default_registry_prefix_is_added_to_repositories() {
    let registry = TestRegistry::start(Access::Everybody);
    registry.push("mirror/busybox:latest", &image(&["mirrored"]));
    let address = format!("http://{}/mirror", registry.address());
    let given = Given::with(|settings| settings.registry = address.parse().unwrap());
    assert_eq!(
        contents(&given.pull("busybox").await.unwrap()),
        ["mirrored"]
    );
}

#[tokio::test]
async fn default_registry_is_also_searched_for_official_images() {
    let registry = TestRegistry::start(Access::Everybody);
    registry.push("hub/library/debian:1", &image(&["official"]));
    registry.push("hub/library/app:1", &image(&["official"]));
    registry.push("hub/app:1", &image(&["private"]));
    let address = format!("http://{}/hub", registry.address());
    let given = Given::with(|settings| settings.registry = address.parse().unwrap());
    for (name, layer) in [("debian:1", "official"), ("app:1", "private")] {
        assert_eq!(contents(&given.pull(name).await.unwrap()), [layer]);
    }
    assert!(given.pull("debian:2").await.is_err());
}
