//! Faulty registries and full disks.

use std::sync::atomic::{AtomicUsize, Ordering};

use caprock_local_cluster::SmallDisk;

use super::*;
use crate::testing::{Access, Answer, TestRegistry, Then};

/// Builds an image with an incompressible layer of 3 MB.
fn large() -> TestImage {
    let mut state = 1_u32;
    let noise = std::iter::repeat_with(|| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    });
    let noise: Vec<u8> = noise.take(3_000_000).collect();
    TestImage::default().layer(Files::default().file("noise", &noise), Packing::Gzip)
}

fn start(image: &TestImage) -> (TestRegistry, String) {
    let registry = TestRegistry::start(Access::Everybody);
    let name = registry.push("x:1", image);
    (registry, name)
}

/// Alters the responses to layer requests.
fn change(
    registry: &TestRegistry,
    image: &TestImage,
    change: impl Fn(Answer, usize) -> Answer + Send + Sync + 'static,
) {
    let layers = image.layers();
    let asked = AtomicUsize::new(0);
    registry.change(move |request, answer| {
        if layers.iter().any(|layer| request.path.ends_with(layer)) {
            return change(answer, asked.fetch_add(1, Ordering::Relaxed));
        }
        answer
    });
}

#[tokio::test]
async fn pull_resumes_after_a_broken_connection() {
    let image = large();
    let (registry, name) = start(&image);
    change(&registry, &image, |answer, asked| Answer {
        then: if asked < 2 {
            Then::Break(1_200_000)
        } else {
            Then::Whole
        },
        ..answer
    });
    let given = Given::new();
    let pulled = given.pull(&name).await.unwrap();
    let size = std::fs::metadata(pulled.layers[0].join("noise"))
        .unwrap()
        .len();
    assert_eq!(size, 3_000_000);
    let requests = registry.requests();
    let ranges = requests
        .iter()
        .filter_map(|request| request.headers.get("range"));
    assert_eq!(
        ranges.collect::<Vec<_>>(),
        ["bytes=1200000-", "bytes=2400000-"]
    );
}

#[tokio::test]
async fn pull_restarts_if_the_server_ignores_ranges() {
    let image = large();
    let (registry, name) = start(&image);
    let whole = image.content(0);
    change(&registry, &image, move |answer, asked| Answer {
        status: 200,
        body: whole.clone(),
        then: if asked == 0 {
            Then::Break(1_000_000)
        } else {
            Then::Whole
        },
        ..answer
    });
    Given::new().pull(&name).await.unwrap();
}

#[tokio::test]
async fn pull_fails_after_repeated_disconnects() {
    let image = large();
    let (registry, name) = start(&image);
    change(&registry, &image, |answer, _| Answer {
        then: Then::Break(10),
        ..answer
    });
    let given = Given::new();
    let error = given.pull(&name).await.unwrap_err().to_string();
    assert!(error.contains("layer 1 of 1"), "{error}");
    given.until_nothing_is_left().await;
    // The next pull succeeds.
    change(&registry, &image, |answer, _| answer);
    given.pull(&name).await.unwrap();
}

#[tokio::test]
async fn stalled_pull_times_out() {
    let image = large();
    let (registry, name) = start(&image);
    change(&registry, &image, |answer, _| Answer {
        then: Then::Stall(100_000),
        ..answer
    });
    let short_timeout = |settings: &mut Settings| settings.stall_timeout = Duration::from_secs(1);
    let given = Given::with(short_timeout);
    let error = given.pull(&name).await.unwrap_err().to_string();
    assert!(
        error.contains("no data received from the registry for 1s"),
        "{error}"
    );
    given.until_nothing_is_left().await;

    registry.change(|_, answer| Answer {
        then: Then::Stall(0),
        ..answer
    });
    let error = given.pull(&name).await.unwrap_err().to_string();
    assert!(error.contains("for 1s"), "{error}");
}

#[tokio::test]
async fn content_with_the_wrong_digest_is_rejected() {
    let plain = |content: &[u8]| {
        let files = Files::default().file("file", content);
        TestImage::default().layer(files, Packing::Plain)
    };
    let image = plain(b"right");
    let (registry, name) = start(&image);
    let other = plain(b"wrong").content(0);
    change(&registry, &image, move |answer, _| Answer {
        body: other.clone(),
        ..answer
    });
    let given = Given::new();
    let error = given.pull(&name).await.unwrap_err().to_string();
    assert!(error.contains("does not match its digest"), "{error}");
    given.until_nothing_is_left().await;

    // The registry returns a different manifest than the requested one.
    let right = Given::new();
    change(&registry, &image, |answer, _| answer);
    let digest = right.pull(&name).await.unwrap().digest;
    let manifest = format!("x/manifests/{digest}");
    registry.put(&manifest, "application/json", b"{\"schemaVersion\": 2}");
    let error = right
        .pull(&format!("{name}@{digest}"))
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("instead of sha256:"), "{error}");
}

#[tokio::test]
async fn temporary_errors_are_retried_and_permanent_ones_reported() {
    let (registry, name) = start(&image(&["one"]));
    let asked = AtomicUsize::new(0);
    registry.change(move |_, answer| {
        let first = asked.fetch_add(1, Ordering::Relaxed) < 3;
        let status = if first { 503 } else { answer.status };
        Answer { status, ..answer }
    });
    let given = Given::new();
    given.pull(&name).await.unwrap();

    for (status, expected) in [
        (500, "answered 500"),
        (429, "is rate limiting requests"),
        (403, "no public image 'y'"),
        (418, "answered 418"),
    ] {
        registry.change(move |request, answer| {
            let status = if request.path == "/v2/" { 200 } else { status };
            Answer { status, ..answer }
        });
        let error = given
            .pull(&name.replace("/x", "/y"))
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
    registry.change(|_, answer| Answer {
        status: 200,
        body: vec![b' '; 5 << 20],
        ..answer
    });
    let error = given
        .pull(&name.replace("/x", "/z"))
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("larger than 4 MiB"), "{error}");
}

/// A task that starts too slowly is killed and retried, so its pull must eventually finish.
#[tokio::test(flavor = "multi_thread")]
async fn pull_continues_without_waiters() {
    let image = large();
    let (registry, name) = start(&image);
    let (release, held) = std::sync::mpsc::channel::<()>();
    let held = Mutex::new(held);
    change(&registry, &image, move |answer, _| {
        let _ = held.lock().unwrap().recv_timeout(TIMEOUT);
        answer
    });
    let given = Given::new();
    let asked = || {
        let requests = registry.requests();
        let layer = &image.layers()[0];
        requests.iter().filter(|r| r.path.ends_with(layer)).count()
    };
    let begun = async {
        while asked() == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        pulled = given.pull(&name) => panic!("{pulled:?}"),
        () = begun => {}
    }
    release.send(()).unwrap();
    given.pull(&name).await.unwrap();
    assert_eq!(asked(), 1);
}

#[tokio::test]
async fn full_disk_is_reported_and_leaves_no_partial_files() {
    let disk = SmallDisk::new(2).unwrap();
    let (_registry, name) = start(&large());
    let mut settings = Settings::new(disk.path().join("images"));
    settings.retry_delay = Duration::from_millis(1);
    let images = Images::open(settings).unwrap();
    let error = images
        .provide(&Request::new(&name), |_| {})
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("is full"), "{error}");
    let left = std::fs::read_dir(disk.path().join("images/layers")).unwrap();
    assert_eq!(left.count(), 0);
}

#[tokio::test]
async fn retry_after_is_honoured_up_to_a_limit() {
    let registry = TestRegistry::start(Access::Everybody);
    let image = TestImage::default().layer(Files::default().file("a", b"1"), Packing::Gzip);
    let name = registry.push("team/throttled:1", &image);
    let throttle = |headers: &[(&str, &str)]| {
        let headers = headers.iter();
        let headers = headers.map(|(name, value)| (name.to_string(), value.to_string()));
        let headers: Vec<_> = headers.collect();
        let first = std::sync::OnceLock::new();
        registry.change(move |request, answer| {
            let is_early = request.path.contains("/manifests/")
                && first.get_or_init(std::time::Instant::now).elapsed() < Duration::from_secs(1);
            match is_early {
                true => Answer {
                    status: 429,
                    headers: headers.clone(),
                    ..Answer::default()
                },
                false => answer,
            }
        });
    };
    throttle(&[("Retry-After", "1")]);
    Given::new().pull(&name).await.unwrap();
    throttle(&[
        ("Date", "Sun, 06 Nov 1994 08:49:37 GMT"),
        ("Retry-After", "Sun, 06 Nov 1994 08:49:38 GMT"),
    ]);
    Given::new().pull(&name).await.unwrap();
    throttle(&[("Retry-After", "301")]);
    let error = Given::new().pull(&name).await.unwrap_err().to_string();
    assert!(error.contains("retry after 5m 1s"), "{error}");
}
