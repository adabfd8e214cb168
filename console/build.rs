//! Lists the files of `web/`, so that the library embeds them without a list kept by hand.

use std::path::PathBuf;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=web");
    let mut directories = vec![PathBuf::new()];
    let mut entries = Vec::new();
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(PathBuf::from("web").join(&directory))? {
            let entry = entry?;
            let path = directory.join(entry.file_name());
            let extension = path.extension().unwrap_or_default();
            if entry.file_type()?.is_dir() {
                directories.push(path);
            } else if ["js", "css", "svg"].iter().any(|known| extension == *known) {
                let file = format!(r#"concat!(env!("CARGO_MANIFEST_DIR"), "/web/", {path:?})"#);
                entries.push(format!("({path:?}, include_str!({file})),\n"));
            }
        }
    }
    entries.sort();
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or(io::ErrorKind::NotFound)?);
    fs::write(out.join("files.rs"), format!("&[\n{}]", entries.concat()))
}
