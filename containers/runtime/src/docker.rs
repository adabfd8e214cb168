//! `DockerInfo.parameters`: the options of `docker run`, in the spellings that people use.

mod apply;
pub mod options;
mod values;
mod volumes;

use caprock_proto::mesos::v1::Volume;
use caprock_proto::mesos::v1::container_info::DockerInfo;

pub(crate) use apply::Applied;
use options::Handling;
pub use values::bytes;
pub(crate) use values::signal;
use volumes::Mounted;

/// An option that was given, under the name that Docker's manual has for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parameter {
    /// Without dashes in front: `cap-add`.
    pub name: &'static str,
    pub value: String,
}

impl Parameter {
    fn failed(&self, why: &str) -> String {
        format!("docker parameter '{}': {why}", self.name)
    }
}

/// All parameters of a container, or which one is unknown or refused, and why.
pub fn parameters(docker: &DockerInfo) -> Result<Vec<Parameter>, String> {
    let given = docker.parameters.iter().map(|parameter| {
        let (mut key, mut value) = (parameter.key.as_str(), parameter.value.as_str());
        // As it stands on a command line.
        if let Some((before, after)) = key.split_once('=').filter(|_| value.is_empty()) {
            (key, value) = (before, after);
        }
        let Some(known) = options::find(key) else {
            return Err(format!(
                "docker parameter '{key}': `docker run` has no such option"
            ));
        };
        let found = Parameter {
            name: known.name,
            value: value.into(),
        };
        match known.handling {
            Handling::Refused(why) => Err(found.failed(&format!("not supported: {why}"))),
            Handling::OnlyOff(why) if values::is_on(value) != Ok(false) => {
                Err(found.failed(&format!("not supported: {why}")))
            }
            _ => Ok(found),
        }
    });
    given.collect()
}

/// The parameters `volume` and `mount` as Mesos describes volumes. Resolve them with those of
/// `ContainerInfo.volumes`, and give all of them as `Resolved::mounts`.
pub fn volumes(docker: &DockerInfo) -> Result<Vec<Volume>, String> {
    let parameters = parameters(docker)?;
    let named = parameters.iter().rfind(|one| one.name == "volume-driver");
    let driver = named.map(|one| one.value.trim());
    let driver = driver.or(docker.volume_driver.as_deref());
    let volumes = parameters.iter().filter_map(|one| {
        let volume = match one.name {
            "volume" => volumes::volume(&one.value, driver),
            "mount" => match volumes::mount(&one.value, driver) {
                Ok(Mounted::Volume(volume)) => Ok(*volume),
                // It needs nothing of the agent.
                Ok(Mounted::Tmpfs(_)) => return None,
                Err(why) => Err(why),
            },
            _ => return None,
        };
        Some(volume.map_err(|why| one.failed(&why)))
    });
    volumes.collect()
}
