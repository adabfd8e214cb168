//! Parses `DockerInfo.parameters`, the options of `docker run`.

mod apply;
pub mod options;
mod values;
mod volumes;

use caprock_proto::mesos::v1::Volume;
use caprock_proto::mesos::v1::container_info::DockerInfo;

pub(crate) use apply::Applied;
use options::Handling;
pub use values::signal;
use volumes::Mounted;

use crate::error::{DescribeError, ValueError};

/// A given option, under its canonical name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parameter {
    /// The name without leading dashes, such as `cap-add`.
    pub name: &'static str,
    pub value: String,
}

/// Parses all parameters, and rejects unknown and unsupported ones by name.
pub fn parameters(docker: &DockerInfo) -> Result<Vec<Parameter>, DescribeError> {
    let given = docker.parameters.iter().map(|parameter| {
        let (mut key, mut value) = (parameter.key.as_str(), parameter.value.as_str());
        // The key may hold `name=value`, as on a command line.
        if let Some((before, after)) = key.split_once('=').filter(|_| value.is_empty()) {
            (key, value) = (before, after);
        }
        let Some(known) = options::find(key) else {
            return Err(ValueError::UnknownOption.in_parameter(key));
        };
        let found = Parameter {
            name: known.name,
            value: value.into(),
        };
        match known.handling {
            Handling::OnlyOff(_) if values::is_on(value) == Ok(false) => Ok(found),
            Handling::Refused(advice) | Handling::OnlyOff(advice) => {
                Err(ValueError::Unsupported { advice }.in_parameter(found.name))
            }
            _ => Ok(found),
        }
    });
    given.collect()
}

/// Converts the parameters `volume` and `mount` to Mesos volumes. The agent resolves them together
/// with `ContainerInfo.volumes`, and passes the result as `Resolved::mounts`.
pub fn volumes(docker: &DockerInfo) -> Result<Vec<Volume>, DescribeError> {
    let parameters = parameters(docker)?;
    let named = parameters.iter().rfind(|one| one.name == "volume-driver");
    let driver = named.map(|one| one.value.trim());
    let driver = driver.or(docker.volume_driver.as_deref());
    let volumes = parameters.iter().filter_map(|one| {
        let volume = match one.name {
            "volume" => volumes::volume(&one.value, driver),
            "mount" => match volumes::mount(&one.value, driver) {
                Ok(Mounted::Volume(volume)) => Ok(*volume),
                // A tmpfs has no source to resolve.
                Ok(Mounted::Tmpfs(_)) => return None,
                Err(error) => Err(error),
            },
            _ => return None,
        };
        Some(volume.map_err(|error| error.in_parameter(one.name)))
    });
    volumes.collect()
}
