//! The tag `latest` in batch jobs.

use std::time::Duration;

use super::{Given, contents, image};
use crate::Request;
use crate::testing::{Access, Answer, TestRegistry, Then};

async fn of_job(given: &Given, job: &str, name: &str) -> Result<Vec<String>, crate::Error> {
    let request = Request {
        batch_job: Some(job.to_owned()),
        ..Request::new(name)
    };
    given.provide(&request).await.map(|it| contents(&it))
}

#[tokio::test]
async fn each_job_resolves_latest_once_and_services_keep_their_image() {
    let (registry, given) = (TestRegistry::start(Access::Everybody), Given::new());
    let name = registry.push("x", &image(&["old"]));
    assert_eq!(of_job(&given, "1", &name).await.unwrap(), ["old"]);
    registry.push("x", &image(&["new"]));
    assert_eq!(of_job(&given, "2", &name).await.unwrap(), ["new"]);
    let asked = registry.requests().len();
    assert_eq!(of_job(&given, "1", &name).await.unwrap(), ["old"]);
    assert_eq!(of_job(&given, "2", &name).await.unwrap(), ["new"]);
    assert_eq!(contents(&given.pull(&name).await.unwrap()), ["old"]);
    assert_eq!(registry.requests().len(), asked);
}

#[tokio::test]
async fn other_tags_are_not_resolved_again() {
    let (registry, given) = (TestRegistry::start(Access::Everybody), Given::new());
    let name = registry.push("x:1", &image(&["old"]));
    of_job(&given, "1", &name).await.unwrap();
    registry.push("x:1", &image(&["new"]));
    assert_eq!(of_job(&given, "2", &name).await.unwrap(), ["old"]);
}

#[tokio::test]
async fn job_uses_the_newest_copy_only_while_the_registry_is_unavailable() {
    for (status, then, uses_copy) in [
        (503, Then::Whole, true),
        (429, Then::Whole, true),
        (200, Then::Stall(0), true),
        (200, Then::Break(0), true),
        (404, Then::Whole, false),
        (403, Then::Whole, false),
    ] {
        let registry = TestRegistry::start(Access::Everybody);
        let given = Given::with(|settings| settings.stall_timeout = Duration::from_secs(5));
        let name = registry.push("x", &image(&["old"]));
        of_job(&given, "1", &name).await.unwrap();
        registry.push("x", &image(&["new"]));
        let forced = Request {
            force_pull: true,
            ..Request::new(&name)
        };
        given.provide(&forced).await.unwrap();
        registry.change(move |request, answer| {
            if !request.path.contains("/manifests/") {
                return answer;
            }
            Answer {
                status,
                then,
                ..answer
            }
        });
        let found = of_job(&given, "2", &name).await.ok();
        let expected = uses_copy.then(|| vec!["new".to_owned()]);
        assert_eq!(found, expected, "{status} {then:?}");
    }
}
