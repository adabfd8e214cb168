//! The variable by which a task that submits its own directory tells its project from what the
//! agent has added. See [`caprock_trees::sandbox`].

use std::path::{Component, Path, PathBuf};

use caprock_agent_core::LaunchSpec;
use caprock_trees::sandbox::{SEPARATOR, VARIABLE, pattern_for};

/// Returns the variable for a job's task, with its `files` and the volumes in its sandbox.
pub(super) fn variable(spec: &LaunchSpec) -> Option<(String, String)> {
    let described = spec.container_info.iter().flat_map(|it| &it.volumes);
    let described = described.map(|it| Path::new(&it.container_path));
    let persistent = spec.pod_volumes.iter().chain(&spec.volumes);
    let paths = described.chain(persistent.map(|it| Path::new(&it.container_path)));
    // The sandbox may be the task's home directory, where the CLI keeps its settings and its login.
    let paths = paths.chain([Path::new(".config/caprock")]);
    let patterns = paths.filter(|it| it.is_relative()).map(|path| {
        let parts = path.components().filter(|it| *it != Component::CurDir);
        pattern_for(&parts.collect::<PathBuf>())
    });
    let value = Vec::from_iter(patterns).join(SEPARATOR);
    spec.is_job.then(|| (VARIABLE.to_owned(), value))
}

/// Adds the patterns that are known once the trees are unpacked. The others take precedence.
pub(super) fn complete(environment: &mut [(String, String)], patterns: &[String]) {
    for (_, value) in environment.iter_mut().filter(|it| it.0 == VARIABLE) {
        let all = patterns.iter().map(String::as_str).chain([value.as_str()]);
        *value = Vec::from_iter(all).join(SEPARATOR);
    }
}
