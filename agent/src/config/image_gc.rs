//! `--image-gc-config`: when to delete images to free space, and which ones to keep (Mesos:
//! `ImageGcConfig` in src/messages/flags.proto).

use std::str::FromStr;

use caprock_images::{Name, RequestError};
use caprock_model::DurationMs;
use caprock_process::{doubtful_files, json_keys, source};
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::Image;
use serde::Deserialize;
use serde_json::Value;

use super::error::ConfigError;

const NANOS_PER_MILLISECOND: i64 = 1_000_000;

/// The policy for deleting images when disk space is low.
#[derive(Debug, Clone, PartialEq)]
pub struct ImageGc {
    /// The fraction of the image disk to keep free.
    pub headroom: f64,
    /// The interval between checks of the disk.
    pub interval: DurationMs,
    /// Images that are never deleted.
    pub excluded: Vec<Name>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Flag {
    #[serde(default = "default_headroom")]
    image_disk_headroom: f64,
    #[serde(default)]
    image_disk_watch_interval: Interval,
    #[serde(default)]
    excluded_images: Vec<Value>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Interval {
    nanoseconds: i64,
}

impl Default for Interval {
    fn default() -> Self {
        let hour = DurationMs::from_secs(60 * 60);
        Self {
            nanoseconds: hour.0 * NANOS_PER_MILLISECOND,
        }
    }
}

fn default_headroom() -> f64 {
    0.1
}

impl FromStr for ImageGc {
    type Err = ConfigError;

    /// Parses a file or inline JSON.
    fn from_str(value: &str) -> Result<Self, ConfigError> {
        let text = source::read(value)?;
        let flag: Flag = serde_json::from_str(&text)?;
        doubtful_files::tolerate("--image-gc-config", &json_keys::repeated(&text));
        let headroom = flag.image_disk_headroom;
        if !(0.0..=1.0).contains(&headroom) {
            return Err(ConfigError::NotAFraction {
                name: "'image_disk_headroom'",
                value: headroom,
            });
        }
        let interval = flag.image_disk_watch_interval.nanoseconds / NANOS_PER_MILLISECOND;
        if interval <= 0 {
            return Err(ConfigError::ImageInterval);
        }
        let excluded = flag.excluded_images.iter().map(name_of);
        Ok(Self {
            headroom,
            interval: DurationMs(interval),
            excluded: excluded.collect::<Result<_, ConfigError>>()?,
        })
    }
}

fn name_of(image: &Value) -> Result<Name, ConfigError> {
    let failed = |source| ConfigError::ExcludedImage {
        image: image.to_string(),
        source,
    };
    let parsed = Image::from_json(image.to_string().as_bytes());
    let docker = parsed.map_err(|error| failed(error.into()))?.docker;
    let docker = docker.ok_or_else(|| failed(RequestError::MissingDocker.into()))?;
    docker
        .name
        .parse::<Name>()
        .map_err(|error| failed(error.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mesos_format_is_accepted() {
        let text = r#"{"image_disk_headroom": 0.2,
            "image_disk_watch_interval": {"nanoseconds": 60000000000},
            "excluded_images": [{"type": "DOCKER", "docker": {"name": "team/app:1"}}]}"#;
        let parsed: ImageGc = text.parse().unwrap();
        assert_eq!((parsed.headroom, parsed.interval.0), (0.2, 60_000));
        assert_eq!(parsed.excluded, ["team/app:1".parse().unwrap()]);
        let usual: ImageGc = "{}".parse().unwrap();
        assert_eq!((usual.headroom, usual.interval.0), (0.1, 3_600_000));
    }

    #[test]
    fn invalid_fields_are_named_in_the_error() {
        let reported = |text: &str| text.parse::<ImageGc>().unwrap_err().to_string();
        assert!(reported(r#"{"headroom": 0.2}"#).contains("`headroom`"));
        assert!(reported(r#"{"image_disk_headroom": 20}"#).contains("between 0 and 1"));
        let appc = r#"{"excluded_images": [{"type": "APPC", "appc": {"name": "a"}}]}"#;
        assert!(reported(appc).contains("'docker'"));
        assert!(reported("/no/such/file").contains("/no/such/file"));
    }
}
