//! Converts `--volume` and `--mount` to Mesos volumes.

use caprock_proto::mesos::v1::mount_propagation::Mode as Propagation;
use caprock_proto::mesos::v1::volume::source::{DockerVolume, HostPath, Type};
use caprock_proto::mesos::v1::volume::{Mode, Source};
use caprock_proto::mesos::v1::{MountPropagation, Parameter, Volume};

use super::values;
use crate::container::Mount;
use crate::error::ValueError;

/// The result of parsing `--mount`.
#[derive(Debug, PartialEq)]
pub(super) enum Mounted {
    Volume(Box<Volume>),
    Tmpfs(Mount),
}

/// Parses `SOURCE:TARGET[:OPTIONS]`.
pub(super) fn volume(text: &str, driver: Option<&str>) -> Result<Volume, ValueError> {
    let parts: Vec<&str> = text.trim().split(':').collect();
    let (source, target, options) = match parts[..] {
        [source, target] => (source, target, ""),
        [source, target, options] => (source, target, options),
        [_] => {
            return Err(ValueError::invalid(
                text,
                "SOURCE:TARGET, where SOURCE is a host path or a volume name",
            ));
        }
        _ => return Err(ValueError::invalid(text, "SOURCE:TARGET:OPTIONS")),
    };
    let mut volume = of_source(source, driver)?;
    volume.container_path = absolute(target)?;
    for option in options.split(',').map(str::trim) {
        match option {
            "ro" | "readonly" => volume.set_mode(Mode::Ro),
            "nocopy" => begin_empty(&mut volume),
            // These options are defaults, or apply only to SELinux or macOS.
            "" | "rw" | "z" | "Z" | "cached" | "consistent" | "delegated" => {}
            other => propagate(&mut volume, other)?,
        }
    }
    Ok(volume)
}

/// Parses a mount such as `type=bind,source=/srv,target=/data,readonly`.
pub(super) fn mount(text: &str, driver: Option<&str>) -> Result<Mounted, ValueError> {
    let (mut kind, mut source, mut target) = ("volume", "", "");
    let (mut is_read_only, mut propagation, mut driver) = (false, None, driver);
    let mut begins_empty = false;
    let mut options = vec!["nosuid".into(), "nodev".into(), "noexec".into()];
    for field in text.split(',') {
        let (key, value) = field.split_once('=').unwrap_or((field, ""));
        let value = value.trim();
        match key.trim() {
            "type" => kind = value,
            "source" | "src" => source = value,
            "target" | "destination" | "dst" => target = value,
            "readonly" | "ro" => is_read_only = values::is_on(value)?,
            "bind-propagation" => propagation = Some(value),
            "volume-driver" => driver = Some(value),
            "volume-nocopy" => begins_empty = values::is_on(value)?,
            "consistency" => {}
            "tmpfs-size" => options.push(format!("size={}", values::bytes(value)?)),
            "tmpfs-mode" => options.push(format!("mode={value}")),
            other => return Err(ValueError::UnsupportedValue(other.into())),
        }
    }
    let target = absolute(target)?;
    match kind {
        "tmpfs" => {
            return Ok(Mounted::Tmpfs(Mount {
                target: target.into(),
                read_only: is_read_only,
                options,
                file_system: Some("tmpfs".into()),
                ..Mount::default()
            }));
        }
        "bind" if !source.starts_with('/') => {
            return Err(ValueError::invalid(
                source,
                "an absolute host path as the source",
            ));
        }
        "bind" | "volume" => {}
        other => return Err(ValueError::UnsupportedValue(format!("type={other}"))),
    }
    let mut volume = of_source(source, driver)?;
    volume.container_path = target;
    if is_read_only {
        volume.set_mode(Mode::Ro);
    }
    if begins_empty {
        begin_empty(&mut volume);
    }
    if let Some(propagation) = propagation {
        propagate(&mut volume, propagation)?;
    }
    Ok(Mounted::Volume(volume.into()))
}

/// Marks a volume so that it is not initialized from the image.
fn begin_empty(volume: &mut Volume) {
    let source = volume.source.as_mut();
    if let Some(volume) = source.and_then(|source| source.docker_volume.as_mut()) {
        let options = volume.driver_options.get_or_insert_default();
        options.parameter.push(Parameter {
            key: "nocopy".into(),
            value: String::new(),
        });
    }
}

fn absolute(target: &str) -> Result<String, ValueError> {
    match target.trim() {
        target if target.starts_with('/') && !target.trim_matches('/').is_empty() => {
            Ok(target.into())
        }
        other => Err(ValueError::invalid(
            other,
            "an absolute path other than '/' as the target",
        )),
    }
}

/// Parses a host path or a volume name.
fn of_source(source: &str, driver: Option<&str>) -> Result<Volume, ValueError> {
    let mut described = Source::default();
    let source = source.trim();
    if source.starts_with('/') {
        described.set_type(Type::HostPath);
        described.host_path = Some(HostPath {
            path: source.into(),
            mount_propagation: None,
        });
    } else if source.is_empty() || source.starts_with('.') || source.contains('/') {
        return Err(ValueError::invalid(
            source,
            "an absolute path or a volume name as the source",
        ));
    } else {
        described.set_type(Type::DockerVolume);
        described.docker_volume = Some(DockerVolume {
            driver: driver.map(str::to_string),
            name: source.into(),
            driver_options: None,
        });
    }
    let mut volume = Volume {
        source: Some(described),
        ..Volume::default()
    };
    volume.set_mode(Mode::Rw);
    Ok(volume)
}

fn propagate(volume: &mut Volume, option: &str) -> Result<(), ValueError> {
    let mode = match option {
        "private" | "rprivate" => return Ok(()),
        "slave" | "rslave" => Propagation::HostToContainer,
        "shared" | "rshared" => Propagation::Bidirectional,
        other => return Err(ValueError::UnsupportedValue(other.into())),
    };
    let source = volume.source.as_mut();
    let path = source.and_then(|source| source.host_path.as_mut());
    let path = path.ok_or_else(|| ValueError::PropagationNeedsHostPath(option.into()))?;
    path.mount_propagation = Some(MountPropagation {
        mode: Some(mode.into()),
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_source_is_a_path_or_a_name() {
        let bound = volume("/srv/data:/data:ro,rslave", None).unwrap();
        assert_eq!(
            (bound.mode(), bound.container_path.as_str()),
            (Mode::Ro, "/data")
        );
        let path = bound.source.unwrap().host_path.unwrap();
        assert_eq!(path.path, "/srv/data");
        let propagation = path.mount_propagation.unwrap();
        assert_eq!(propagation.mode(), Propagation::HostToContainer);
        let named = volume("db:/data", Some("local")).unwrap();
        let of_driver = named
            .source
            .as_ref()
            .unwrap()
            .docker_volume
            .as_ref()
            .unwrap();
        assert_eq!((named.mode(), of_driver.name.as_str()), (Mode::Rw, "db"));
        assert_eq!(of_driver.driver(), "local");
        for text in [
            "/data",
            "a:b:c:d",
            "../x:/y",
            "a:data",
            "db:/data:rslave",
            "/a:/b:fast",
            "/a:/",
        ] {
            assert!(volume(text, None).is_err(), "{text}");
        }
    }

    #[test]
    fn mount_option_is_equivalent_to_volume() {
        let short = volume("/srv:/data:ro", None).map(|one| Mounted::Volume(one.into()));
        assert_eq!(mount("type=bind, src=/srv,dst=/data,readonly", None), short);
        let short = volume("db:/data", None).map(|one| Mounted::Volume(one.into()));
        assert_eq!(mount("source=db,target=/data,readonly=false", None), short);
        let Ok(Mounted::Tmpfs(tmpfs)) = mount("type=tmpfs,target=/run,tmpfs-size=1m", None) else {
            panic!("no tmpfs");
        };
        assert_eq!(tmpfs.options.last().unwrap(), "size=1048576");
        for text in [
            "type=bind,src=db,dst=/a",
            "type=npipe,dst=/a",
            "src=db",
            "speed=1,dst=/a",
        ] {
            assert!(mount(text, None).is_err(), "{text}");
        }
    }
}
