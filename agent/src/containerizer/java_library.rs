//! Directs Java executors to `libcaprock_mesos.so`. Their schedulers rely on the agent for that
//! (Mesos: src/slave/slave.cpp `executorEnvironment`).

use std::fs;
use std::path::Path;

const VARIABLE: &str = "MESOS_NATIVE_JAVA_LIBRARY";
/// The Mesos jar reads this variable if the other one is not set.
const FALLBACK_VARIABLE: &str = "MESOS_NATIVE_LIBRARY";
/// The path at which the package installs the library.
const LIBRARY: &str = "usr/lib/caprock/libcaprock_mesos.so";
/// The directories in which packages and `make install` put libmesos.
const LIBMESOS_DIRS: [&str; 8] = [
    "lib",
    "lib64",
    "usr/lib",
    "usr/lib64",
    "usr/lib/x86_64-linux-gnu",
    "usr/lib/aarch64-linux-gnu",
    "usr/local/lib",
    "usr/local/lib64",
];

/// Returns the variable to add to an executor's environment, on the machine whose files are below
/// `root`. An executor that can find libmesos keeps it, because it may need a missing method.
pub(super) fn variable(root: &Path, environment: &[(String, String)]) -> Option<(String, String)> {
    let get = |name: &str| environment.iter().find(|it| it.0 == name).map(|it| &it.1);
    let library = root.join(LIBRARY);
    if get(VARIABLE).or(get(FALLBACK_VARIABLE)).is_some() || !library.is_file() {
        return None;
    }
    let own = get("LD_LIBRARY_PATH")
        .into_iter()
        .flat_map(|it| it.split(':'));
    let own = own.filter_map(|dir| dir.strip_prefix('/'));
    let mut dirs = own.chain(LIBMESOS_DIRS);
    if dirs.any(|dir| has_libmesos(&root.join(dir))) {
        return None;
    }
    Some((VARIABLE.to_owned(), library.to_string_lossy().into_owned()))
}

/// Returns whether a directory has `libmesos.so`, or a version such as `libmesos-1.11.0.so`.
fn has_libmesos(dir: &Path) -> bool {
    let is_libmesos = |name: &str| {
        let version = name.strip_prefix("libmesos-").unwrap_or_default();
        let is_versioned = version.starts_with(|it: char| it.is_ascii_digit());
        name == "libmesos.so" || (is_versioned && name.ends_with(".so"))
    };
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    // A package that was removed may have left a dangling link.
    entries.any(|it| it.file_name().to_str().is_some_and(is_libmesos) && it.path().exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_added(files: &[&str], variables: &[(&str, &str)]) -> bool {
        let root = tempfile::tempdir().unwrap();
        for file in files {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let owned = |(name, value): &(&str, &str)| (name.to_string(), value.to_string());
        let environment: Vec<_> = variables.iter().map(owned).collect();
        let Some((name, value)) = variable(root.path(), &environment) else {
            return false;
        };
        assert_eq!(name, VARIABLE);
        assert_eq!(Path::new(&value), root.path().join(LIBRARY));
        true
    }

    #[test]
    fn installed_library_is_named_unless_the_executor_has_another() {
        assert!(is_added(&[LIBRARY], &[]));
        assert!(is_added(&[LIBRARY, "usr/lib/libmesos-protobufs.so"], &[]));
        assert!(!is_added(&[], &[]));
        assert!(!is_added(&[LIBRARY], &[(VARIABLE, "/opt/own.so")]));
        assert!(!is_added(&[LIBRARY], &[(FALLBACK_VARIABLE, "/opt/own.so")]));
        assert!(!is_added(&[LIBRARY, "usr/lib/libmesos.so"], &[]));
        assert!(!is_added(
            &[LIBRARY, "usr/local/lib/libmesos-1.11.0.so"],
            &[]
        ));
        let files = [LIBRARY, "opt/mesos/libmesos.so"];
        assert!(is_added(&files, &[]));
        assert!(!is_added(&files, &[("LD_LIBRARY_PATH", "/a:/opt/mesos")]));
    }
}
