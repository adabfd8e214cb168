//! Storage and garbage collection of images.

use std::collections::BTreeSet;
use std::fs;

use super::*;
use crate::Collected;
use crate::testing::{Access, TestRegistry};

const AT_ONCE: Duration = Duration::ZERO;
const IMAGES: usize = 5;

#[allow(clippy::unnecessary_wraps)]
fn nobody() -> std::io::Result<BTreeSet<std::path::PathBuf>> {
    Ok(BTreeSet::new())
}

#[tokio::test]
async fn only_unused_images_are_collected() {
    let registry = TestRegistry::start(Access::Everybody);
    let given = Given::new();
    let held = registry.push("held:1", &image(&["base", "held"]));
    let running = registry.push("running:1", &image(&["base", "running"]));
    let idle = registry.push("idle:1", &image(&["base", "idle"]));
    let kept = registry.push("kept:1", &image(&["kept"]));
    let held = given.pull(&held).await.unwrap();
    // A previous agent process started this container.
    let in_use: BTreeSet<_> = given
        .pull(&running)
        .await
        .unwrap()
        .layers
        .into_iter()
        .collect();
    given.pull(&idle).await.unwrap();
    let keep = [kept.parse().unwrap()];
    given.pull(&kept).await.unwrap();

    let day = Duration::from_secs(86400);
    let collected = given.images.collect(nobody, day, &[]).await.unwrap();
    assert_eq!(collected, Collected::default());
    let found = in_use.clone();
    let collected = given
        .images
        .collect(move || Ok(found), AT_ONCE, &keep)
        .await
        .unwrap();
    assert_eq!((collected.images, collected.layers), (1, 1));
    assert!(collected.bytes > 0);
    assert_eq!(contents(&held), ["base", "held"]);
    assert!(in_use.iter().all(|layer| layer.is_dir()));

    drop(held);
    let collected = given.images.collect(nobody, AT_ONCE, &[]).await.unwrap();
    assert_eq!((collected.images, collected.layers), (3, 4));
    assert_eq!(given.left(), 0);
    assert_eq!(given.images.metrics().bytes_on_disk, 0);
    assert_eq!(
        contents(&given.pull(&idle).await.unwrap()),
        ["base", "idle"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn collection_spares_a_pull_in_flight() {
    let registry = TestRegistry::start(Access::Everybody);
    let image = image(&["first", "second"]);
    let name = registry.push("x", &image);
    let second = image.layers()[1].clone();
    let (release, held) = std::sync::mpsc::channel::<()>();
    let held = Mutex::new(held);
    registry.change(move |request, answer| {
        if request.path.ends_with(&second) {
            let _ = held.lock().unwrap().recv_timeout(TIMEOUT);
        }
        answer
    });
    let given = Given::new();
    let collect = async {
        let first = async {
            while given.images.metrics().layers == 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, first).await.unwrap();
        let collected = given.images.collect(nobody, AT_ONCE, &[]).await;
        release.send(()).unwrap();
        collected.unwrap()
    };
    let (pulled, collected) = tokio::join!(given.pull(&name), collect);
    assert_eq!(collected, Collected::default());
    assert_eq!(contents(&pulled.unwrap()), ["first", "second"]);
}

#[tokio::test]
async fn incomplete_layers_are_pulled_again() {
    let registry = TestRegistry::start(Access::Everybody);
    let name = registry.push("x", &image(&["one", "two", "three"]));
    let given = Given::new();
    let layers = given.pull(&name).await.unwrap().layers;
    let Given { dir, images } = given;
    drop(images);
    drop(open_again(dir.path()).await);
    // A power failure or a manual cleanup can leave this state.
    fs::remove_file(layers[0].with_extension("json")).unwrap();
    fs::remove_dir_all(&layers[1]).unwrap();
    fs::create_dir_all(dir.path().join("layers/.new-7/half")).unwrap();
    fs::write(dir.path().join("layers/.new-7.json"), "{}").unwrap();
    fs::write(dir.path().join("images/half.json"), "{\"name\":").unwrap();
    let images = open_again(dir.path()).await;
    assert_eq!(images.metrics().layers, 1);
    let given = Given { dir, images };
    assert_eq!(given.left(), 2);
    let again = given.pull(&name).await.unwrap();
    assert_eq!(contents(&again), ["one", "two", "three"]);
    // Repeat the check while the process is running.
    fs::remove_dir_all(&layers[2]).unwrap();
    let again = given.pull(&name).await.unwrap();
    assert_eq!(contents(&again), ["one", "two", "three"]);
}

/// A held image stays complete during a hundred concurrent pulls and collections.
#[tokio::test(flavor = "multi_thread")]
async fn held_image_survives_concurrent_pulls_and_collections() {
    let registry = TestRegistry::start(Access::Everybody);
    let names: Vec<String> = (0..IMAGES)
        .map(|n| {
            registry.push(
                &format!("x{n}"),
                &image(&["base", &format!("top{}", n / 2)]),
            )
        })
        .collect();
    let given = Given::new();
    let work = (0..100).map(|number| {
        let (given, name) = (&given, &names[number % IMAGES]);
        async move {
            if number % 4 == 3 {
                given.images.collect(nobody, AT_ONCE, &[]).await.unwrap();
                return;
            }
            let image = given.pull(name).await.unwrap();
            tokio::task::yield_now().await;
            let expected = format!("top{}", number % IMAGES / 2);
            assert_eq!(contents(&image), ["base".to_owned(), expected]);
        }
    });
    futures::future::join_all(work).await;
    given.images.collect(nobody, AT_ONCE, &[]).await.unwrap();
    assert_eq!(given.left(), 0);
}

/// The container's record appears only after the collector has looked for it.
#[tokio::test]
async fn image_released_during_a_collection_is_not_deleted_by_it() {
    let registry = TestRegistry::start(Access::Everybody);
    let name = registry.push("x", &image(&["one"]));
    let given = Given::new();
    let image = given.pull(&name).await.unwrap();
    let layer = image.layers[0].clone();
    let looks = move || {
        let found = nobody();
        drop(image);
        found
    };
    let collected = given.images.collect(looks, AT_ONCE, &[]).await.unwrap();
    assert_eq!(collected, Collected::default());
    assert_eq!(content(&layer), "one");
    let collected = given.images.collect(nobody, AT_ONCE, &[]).await.unwrap();
    assert_eq!(collected.layers, 1);
}

#[tokio::test]
async fn read_only_directories_are_deleted() {
    let registry = TestRegistry::start(Access::Everybody);
    let files = Files::default().dir("d", 0o555).dir("d/e", 0o500);
    let closed = TestImage::default().layer(files.file("d/e/f", b""), Packing::Gzip);
    let name = registry.push("x", &closed);
    let given = Given::new();
    given.pull(&name).await.unwrap();
    let collected = given.images.collect(nobody, AT_ONCE, &[]).await.unwrap();
    assert_eq!((collected.layers, given.left()), (1, 0));
}

#[tokio::test]
async fn only_synced_layers_survive_a_reboot() {
    let registry = TestRegistry::start(Access::Everybody);
    let name = registry.push("x", &image(&["one", "two"]));
    let given = Given::new();
    let layers = given.pull(&name).await.unwrap().layers;
    let Given { dir, images } = given;
    drop(images);
    drop(open_again(dir.path()).await);
    let facts = layers[0].with_extension("json");
    let settled = fs::read_to_string(&facts).unwrap();
    assert!(!settled.contains("boot"), "{settled}");
    let other_boot = settled.replace('}', r#","boot":"another"}"#);
    fs::write(&facts, other_boot).unwrap();
    let images = open_again(dir.path()).await;
    assert_eq!(images.metrics().layers, 1);
    assert!(!layers[0].exists() && layers[1].exists());
}
