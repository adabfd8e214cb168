//! Errors in the agent's flags.

use std::io;

use caprock_model::{Invalid, ResourceError};

/// A flag has an invalid value.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("--masters must name at least one master")]
    NoMasters,
    #[error("invalid --resources")]
    Resources(#[source] ResourceError),
    #[error("bad --attributes")]
    Attributes(#[source] ResourceError),
    #[error("--executor-reregistration-timeout must not be more than 15s, but is {0}")]
    ReregistrationTimeout(String),
    #[error("--fetcher-stall-timeout must be greater than 0")]
    ZeroStallTimeout,
    #[error("{name} must be between 0 and 1, but is {value}")]
    NotAFraction { name: &'static str, value: f64 },
    #[error("expected a JSON object with string values: {0}")]
    Variables(#[source] serde_json::Error),
    #[error("expected a percentage below 100, such as 10%, or an amount, such as {0}")]
    Threshold(&'static str),
    #[error(transparent)]
    NoUnit(Invalid),
    #[error("expected a name, such as 'caprock'")]
    CgroupName,
    #[error("'image_disk_watch_interval' must be at least 1000000 nanoseconds")]
    ImageInterval,
    #[error("invalid entry {image} in 'excluded_images': {source}")]
    ExcludedImage {
        image: String,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Message(#[from] caprock_proto::JsonError),
    #[error(transparent)]
    Dns(#[from] caprock_networks::ConfigError),
}
