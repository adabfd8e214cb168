//! A cache of compiled seccomp filters. Compiling the filter is the slowest part of crun's work,
//! and most containers use the same one.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use caprock_process::atomic_file::{self, Survives};
use oci_spec::runtime::Spec;
use sha2::{Digest, Sha256};

use crate::runtime::Runtime;

/// The annotation that passes a compiled filter to crun.
const ANNOTATION: &str = "run.oci.seccomp_bpf_data";
/// The compiled filter in crun's state directory.
const COMPILED: &str = "seccomp.bpf";
/// A file in the bundle that names the cache entry to fill after a miss.
const PENDING: &str = "filter";

/// Adds the cached filter to the spec, if there is one.
pub fn reuse(runtime: &Runtime, spec: &mut Spec, bundle: &Path) -> io::Result<()> {
    let seccomp = spec
        .linux()
        .as_ref()
        .and_then(|linux| linux.seccomp().as_ref());
    let Some(seccomp) = seccomp.filter(|_| runtime.is_crun()) else {
        return Ok(());
    };
    // The result depends on the versions of crun and the kernel.
    let program = fs::metadata(&runtime.program)?;
    let kernel = rustix::system::uname();
    let mut hash = Sha256::new();
    hash.update(serde_json::to_vec(seccomp)?);
    hash.update(program.mtime().to_le_bytes());
    hash.update(program.size().to_le_bytes());
    hash.update(kernel.release().to_bytes());
    let path = dir(runtime).join(hex::encode(hash.finalize()));
    match fs::read(&path) {
        Ok(compiled) => {
            let mut annotations = spec.annotations().clone().unwrap_or_default();
            annotations.insert(ANNOTATION.into(), STANDARD.encode(compiled));
            spec.set_annotations(Some(annotations));
            Ok(())
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            fs::write(bundle.join(PENDING), path.as_os_str().as_encoded_bytes())
        }
        Err(error) => Err(error),
    }
}

/// Caches the filter of a newly created container after a miss.
pub fn keep(runtime: &Runtime, id: &str, bundle: &Path) -> io::Result<()> {
    let Ok(path) = fs::read_to_string(bundle.join(PENDING)) else {
        return Ok(());
    };
    let path = PathBuf::from(path);
    let compiled = match fs::read(runtime.state_dir.join(id).join(COMPILED)) {
        // The container may have exited already.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    // Write access would allow disabling the filter of all later containers.
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700).create(dir(runtime))?;
    atomic_file::replace_concurrently(&path, &compiled, Survives::ProcessCrash)
}

/// Returns the cache directory. A reboot clears it, together with the containers' state.
fn dir(runtime: &Runtime) -> PathBuf {
    runtime.state_dir.with_file_name("filters")
}

#[cfg(test)]
mod tests {
    use oci_spec::runtime::{LinuxBuilder, LinuxSeccomp, SpecBuilder};

    use super::*;

    #[test]
    fn a_filter_is_compiled_once() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("crun");
        fs::write(&program, "").unwrap();
        let runtime = Runtime {
            program,
            state_dir: dir.path().join("containers"),
        };
        let linux = LinuxBuilder::default().seccomp(LinuxSeccomp::default());
        let spec = SpecBuilder::default().linux(linux.build().unwrap());
        let mut spec = spec.build().unwrap();
        let mut bundle = |name: &str| {
            let bundle = dir.path().join(name);
            let state = runtime.state_dir.join(name);
            fs::create_dir(&bundle).unwrap();
            fs::create_dir_all(&state).unwrap();
            reuse(&runtime, &mut spec, &bundle).unwrap();
            fs::write(state.join(COMPILED), name).unwrap();
            keep(&runtime, name, &bundle).unwrap();
            let annotations = spec.annotations().clone().unwrap_or_default();
            annotations.get(ANNOTATION).cloned()
        };
        assert_eq!(bundle("first"), None);
        let compiled = Some(STANDARD.encode("first"));
        assert_eq!(bundle("second"), compiled);
        assert_eq!(bundle("third"), compiled);
    }
}
