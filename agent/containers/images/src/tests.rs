//! Pulls from archives, and from correct and faulty registries.

mod archives;
mod faults;
mod kept;
mod latest;
mod real_registry;
mod registries;
mod teams;

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use tempfile::TempDir;

use crate::testing::{Files, Packing, TestImage};
use crate::{Image, Images, Request, Settings};

/// Longer than any passing test takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

struct Given {
    dir: TempDir,
    images: Images,
}

impl Given {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(change: impl FnOnce(&mut Settings)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = Settings::new(dir.path());
        settings.stall_timeout = TIMEOUT;
        settings.retry_delay = Duration::from_millis(1);
        change(&mut settings);
        let images = Images::open(settings).unwrap();
        Self { dir, images }
    }

    async fn pull(&self, name: &str) -> Result<Image, crate::Error> {
        self.provide(&Request::new(name)).await
    }

    async fn provide(&self, request: &Request) -> Result<Image, crate::Error> {
        let provided = self.images.provide(request, |_| {});
        let provided = tokio::time::timeout(TIMEOUT * 2, provided).await;
        provided.expect("an image, or an error")
    }

    /// Returns the entries of the layer directory.
    fn left(&self) -> usize {
        std::fs::read_dir(self.dir.path().join("layers"))
            .unwrap()
            .count()
    }

    async fn until_nothing_is_left(&self) {
        let gone = async {
            while self.left() > 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let gone = tokio::time::timeout(TIMEOUT, gone).await;
        gone.expect("a pull that has failed leaves nothing behind");
    }
}

/// Reopens the store like a restarted agent. The previous instance may still be syncing.
async fn open_again(dir: &Path) -> Images {
    let opened = async {
        loop {
            match Images::open(Settings::new(dir)) {
                Ok(images) => return images,
                Err(error) => assert!(error.to_string().contains("another process"), "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let opened = tokio::time::timeout(TIMEOUT, opened).await;
    opened.expect("the store is unlocked")
}

/// Builds an image with one small file in each layer.
fn image(contents: &[&str]) -> TestImage {
    let layers = contents.iter().enumerate();
    layers.fold(TestImage::default(), |image, (number, content)| {
        let files = Files::default().file(&format!("file{number}"), content.as_bytes());
        let packing = [Packing::Gzip, Packing::Zstd, Packing::Plain][number % 3];
        image.layer(files, packing)
    })
}

/// Returns the content of a layer's only file.
fn content(layer: &Path) -> String {
    let file = std::fs::read_dir(layer).unwrap().next().unwrap().unwrap();
    std::fs::read_to_string(file.path()).unwrap()
}

fn contents(image: &Image) -> Vec<String> {
    image.layers.iter().map(|layer| content(layer)).collect()
}

#[tokio::test]
async fn pull_reports_progress() {
    let registry = crate::testing::TestRegistry::start(Default::default());
    let name = registry.push("a/b:1", &image(&["one", "two"]));
    let given = Given::new();
    let lines = Mutex::new(Vec::new());
    let progress = |line: &str| lines.lock().unwrap().push(line.to_owned());
    given
        .images
        .provide(&Request::new(&name), progress)
        .await
        .unwrap();
    let lines = lines.into_inner().unwrap();
    assert!(lines[0].contains("a/b:1"), "{lines:?}");
    let last = lines.last().unwrap();
    assert!(last.starts_with(&format!("Pulled {name} in ")), "{lines:?}");
}

#[tokio::test]
async fn pulls_and_stored_images_are_counted() {
    let registry = crate::testing::TestRegistry::start(Default::default());
    let name = registry.push("x:1", &image(&["one", "two"]));
    let given = Given::new();
    given.pull(&name).await.unwrap();
    given.pull(&name).await.unwrap();
    given.pull("127.0.0.1:1/x").await.unwrap_err();
    let metrics = given.images.metrics();
    assert_eq!((metrics.pulls, metrics.failures), (2, 1));
    assert_eq!((metrics.images, metrics.layers), (1, 2));
    assert!(
        metrics.bytes > 0 && metrics.bytes_on_disk > metrics.bytes,
        "{metrics:?}"
    );
}

#[test]
fn invalid_settings_fail_at_startup() {
    let dir = tempfile::tempdir().unwrap();
    let wrong = |change: fn(&mut Settings)| {
        let mut settings = Settings::new(dir.path());
        change(&mut settings);
        Images::open(settings).unwrap_err().to_string()
    };
    let config = wrong(|settings| settings.docker_config = Some("/is/not/there".into()));
    assert!(config.contains("'/is/not/there'"), "{config}");
    let config = wrong(|settings| settings.docker_config = Some("{auths}".into()));
    assert!(
        config.contains("<inline>") && config.contains("line 1"),
        "{config}"
    );
    let ca = wrong(|settings| settings.ca_files.push("/etc/passwd".into()));
    assert!(
        ca.contains("'/etc/passwd' contains no PEM certificate"),
        "{ca}"
    );
    let directory = wrong(|settings| settings.registry = "/is/not/there".parse().unwrap());
    assert!(directory.contains("'/is/not/there'"), "{directory}");
    let _first = Images::open(Settings::new(dir.path())).unwrap();
    assert!(wrong(|_| {}).contains("another process"));
}

#[tokio::test]
async fn invalid_name_is_reported_with_its_cause() {
    let error = Given::new().pull("Busybox").await.unwrap_err().to_string();
    let expected = "invalid image name 'Busybox': a repository name must be lower case: 'busybox'";
    assert_eq!(error, expected);
}
