//! `--image_gc_config`: when to delete images for want of room, and which ones never (Mesos:
//! `ImageGcConfig` in src/messages/flags.proto).

use std::str::FromStr;

use caprock_images::Name;
use caprock_model::DurationMs;
use caprock_process::source;
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::Image;
use serde::Deserialize;
use serde_json::Value;

const NANOS_PER_MILLISECOND: i64 = 1_000_000;

/// When images are deleted before their time.
#[derive(Debug, Clone, PartialEq)]
pub struct ImageGc {
    /// As given, for `/flags`.
    pub text: String,
    /// The part of their disk that is to stay free.
    pub headroom: f64,
    /// Between two looks at the disk.
    pub interval: DurationMs,
    /// These stay, whatever happens.
    pub excluded: Vec<Name>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    #[serde(default = "usual_headroom")]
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

fn usual_headroom() -> f64 {
    0.1
}

impl FromStr for ImageGc {
    type Err = String;

    /// Of a file, or of the JSON itself.
    fn from_str(value: &str) -> Result<Self, String> {
        let text = source::read(value).map_err(|error| error.to_string())?;
        let written: Written = serde_json::from_str(&text).map_err(|error| error.to_string())?;
        let headroom = written.image_disk_headroom;
        if !(0.0..=1.0).contains(&headroom) {
            return Err(format!(
                "'image_disk_headroom' must be between 0 and 1, but is {headroom}"
            ));
        }
        let interval = written.image_disk_watch_interval.nanoseconds / NANOS_PER_MILLISECOND;
        if interval <= 0 {
            return Err("'image_disk_watch_interval' must be at least 1000000 nanoseconds".into());
        }
        let excluded = written.excluded_images.iter().map(name_of);
        Ok(Self {
            text: value.to_owned(),
            headroom,
            interval: DurationMs(interval),
            excluded: excluded.collect::<Result<_, String>>()?,
        })
    }
}

fn name_of(image: &Value) -> Result<Name, String> {
    let failed = |why: &str| format!("'excluded_images' has {image}: {why}");
    let image = Image::from_json(image.to_string().as_bytes());
    let docker = image.map_err(|error| failed(&error.to_string()))?.docker;
    let docker = docker.ok_or_else(|| failed("only images with 'docker' can be kept"))?;
    docker.name.parse().map_err(|cause: String| failed(&cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_mesos_documents_is_read() {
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
    fn mistakes_are_named() {
        let told = |text: &str| text.parse::<ImageGc>().unwrap_err();
        assert!(told(r#"{"headroom": 0.2}"#).contains("`headroom`"));
        assert!(told(r#"{"image_disk_headroom": 20}"#).contains("between 0 and 1"));
        let appc = r#"{"excluded_images": [{"type": "APPC", "appc": {"name": "a"}}]}"#;
        assert!(told(appc).contains("'docker'"));
        assert!(told("/no/such/file").contains("/no/such/file"));
    }
}
