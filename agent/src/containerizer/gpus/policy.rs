//! Reads the policy for GPUs from the flags, and from markers in the work directory.

use std::path::Path;
use std::{fs, io};

use caprock_agent_core::gpus::{Origin, Policy};
use caprock_model::{Name, ResourceError, Resources};

use crate::config::AgentConfig;
use crate::machine;

/// Exists in work directories that were created by a version that offers GPUs by default.
const NEW: &str = "offer-gpus";
/// Exists in earlier ones whose agent has been told since to offer GPUs.
const OPTED_IN: &str = "describe-gpus";
/// Bounds the list of device indexes that is derived from `--resources`.
const GPUS_MAX: usize = 65_536;

/// Returns the policy of an agent with these settings. Its work directory need not exist.
pub fn of(config: &AgentConfig) -> Result<Policy, ResourceError> {
    let text = config.resources.as_deref().unwrap_or_default();
    let given = Resources::parse(text, &config.default_role)?;
    let count = given.quantities().get(Name::Gpus.as_str()).to_f64() as usize;
    let count = Resources::is_stated_in(text, Name::Gpus.as_str()).then_some(count.min(GPUS_MAX));
    let has_isolator = config.containers.isolation.gpu;
    Ok(Policy::new(
        count,
        has_isolator,
        origin_of(&config.work_dir),
    ))
}

fn origin_of(work_dir: &Path) -> Origin {
    if work_dir.join(NEW).exists() || machine::is_new_work_dir(work_dir) {
        Origin::New
    } else if work_dir.join(OPTED_IN).exists() {
        Origin::OptedIn
    } else {
        Origin::Earlier
    }
}

/// Marks the work directory for later starts. `before` is what the agent had at its last one.
pub fn record(policy: Policy, work_dir: &Path, before: Option<&Resources>) -> io::Result<()> {
    let had_none = before.is_some_and(|it| it.gpus().is_zero());
    let marker = match policy.origin {
        Origin::New => work_dir.join(NEW),
        Origin::Earlier if had_none && policy.offers() => work_dir.join(OPTED_IN),
        Origin::Earlier | Origin::OptedIn => return Ok(()),
    };
    if marker.exists() {
        return Ok(());
    }
    fs::write(marker, "")
}

#[cfg(test)]
mod tests {
    use caprock_agent_core::gpus::Source;

    use super::*;

    /// Returns the policy of a start after one with the resources `before`.
    fn start(work_dir: &Path, resources: &str, before: &str) -> (Source, Origin) {
        let config = AgentConfig {
            work_dir: work_dir.into(),
            resources: Some(resources.into()),
            ..AgentConfig::default()
        };
        let before = Resources::parse(before, "*").unwrap();
        record(of(&config).unwrap(), work_dir, Some(&before)).unwrap();
        fs::create_dir_all(work_dir.join("containers")).unwrap();
        let policy = of(&config).unwrap();
        (policy.source, policy.origin)
    }

    #[test]
    fn new_agent_offers_its_gpus_unless_their_number_is_stated() {
        let dir = tempfile::tempdir().unwrap();
        for (resources, source) in [
            ("cpus:1", Source::Detected),
            ("cpus:1;gpus:0", Source::Count(0)),
            (
                r#"[{"name":"gpus","type":"SCALAR","scalar":{"value":0}}]"#,
                Source::Count(0),
            ),
            ("gpus:1;gpus(ml):2", Source::Count(3)),
        ] {
            assert_eq!(start(dir.path(), resources, ""), (source, Origin::New));
        }
    }

    #[test]
    fn existing_agent_changes_only_when_it_is_told_to() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("containers")).unwrap();
        for (resources, before, expected) in [
            ("", "cpus:1", (Source::Withheld, Origin::Earlier)),
            ("gpus:1", "gpus:1", (Source::Count(1), Origin::Earlier)),
            ("gpus:1", "cpus:1", (Source::Count(1), Origin::OptedIn)),
            ("gpus:1", "gpus:1", (Source::Count(1), Origin::OptedIn)),
        ] {
            assert_eq!(start(dir.path(), resources, before), expected);
        }
    }
}
