//! Teams that share one store.

use std::fs;

use serde_json::{Value, json};

use super::*;
use crate::testing::{Access, TestRegistry};

fn private_registry() -> TestRegistry {
    TestRegistry::start(Access::Password("shop".into(), "secret".into()))
}

fn of_team(team: Option<&str>, name: &str) -> Request {
    Request {
        team: team.map(str::to_owned),
        ..Request::new(name)
    }
}

fn with_login(team: &str, name: &str, registry: &TestRegistry, password: &str) -> Request {
    let login = json!({"username": "shop", "password": password});
    let config = json!({"auths": {registry.address(): login}});
    Request {
        pull_secret: Some(config.to_string().into_bytes()),
        ..of_team(Some(team), name)
    }
}

async fn restarted(Given { dir, images }: Given) -> Given {
    drop(images);
    let images = open_again(dir.path()).await;
    Given { dir, images }
}

#[tokio::test]
async fn stored_private_image_needs_each_teams_own_login() {
    let registry = private_registry();
    let name = registry.push("shop/app", &image(&["source"]));
    let login = |team, password| with_login(team, &name, &registry, password);
    let given = Given::new();
    given.provide(&login("shop", "secret")).await.unwrap();
    let given = restarted(given).await;
    for (request, cause) in [
        (of_team(Some("blog"), &name), "needs a login"),
        (of_team(None, &name), "needs a login"),
        (login("blog", "guessed"), "denies"),
    ] {
        let error = given.provide(&request).await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    given.provide(&login("blog", "secret")).await.unwrap();

    let given = restarted(given).await;
    let asked = registry.requests().len();
    for team in ["shop", "blog"] {
        let image = given.provide(&login(team, "secret")).await.unwrap();
        assert_eq!(contents(&image), ["source"]);
    }
    assert_eq!(registry.requests().len(), asked);
    assert_eq!(given.images.metrics().layers, 1);
}

#[tokio::test]
async fn public_image_is_pulled_once_for_all_teams() {
    let registry = TestRegistry::start(Access::Everybody);
    let name = registry.push("app", &image(&["one"]));
    let given = Given::new();
    for team in [Some("shop"), Some("blog"), None] {
        given.provide(&of_team(team, &name)).await.unwrap();
    }
    assert_eq!(given.images.metrics().pulls, 1);
}

#[tokio::test]
async fn image_that_only_lists_a_private_layer_does_not_get_it() {
    let (private, public) = (private_registry(), TestRegistry::start(Access::Everybody));
    let image = image(&["source"]);
    let name = private.push("shop/app", &image);
    let given = Given::new();
    let login = with_login("shop", &name, &private, "secret");
    given.provide(&login).await.unwrap();

    let (listing, layer) = (public.push("listing", &image), image.layers().remove(0));
    public.change(move |request, mut answer| {
        if request.path.ends_with(&layer) {
            answer.status = 404;
        }
        answer
    });
    let provided = given.provide(&of_team(Some("blog"), &listing)).await;
    let error = provided.unwrap_err().to_string();
    assert!(error.contains("layer 1"), "{error}");
}

#[tokio::test]
async fn image_of_an_earlier_version_is_stored_only_for_the_default_team() {
    let registry = private_registry();
    let name = registry.push("shop/app", &image(&["source"]));
    let given = Given::new();
    let login = with_login("shop", &name, &registry, "secret");
    given.provide(&login).await.unwrap();
    let given = restarted(given).await;
    for part in ["images", "layers"] {
        let entries = fs::read_dir(given.dir.path().join(part)).unwrap();
        let paths = entries.map(|entry| entry.unwrap().path());
        for file in paths.filter(|path| path.is_file()) {
            let mut stored: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
            stored.as_object_mut().unwrap().remove("readers").unwrap();
            fs::write(file, stored.to_string()).unwrap();
        }
    }
    let given = restarted(given).await;
    given.provide(&of_team(None, &name)).await.unwrap();
    let of_blog = of_team(Some("blog"), &name);
    given.provide(&of_blog).await.unwrap_err();
}
