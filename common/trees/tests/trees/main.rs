//! Tests of selecting, packing, normalizing and unpacking, on real directories.

mod archives;
mod checkouts;
mod properties;
mod sandboxes;
mod selection;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use caprock_trees::{Selection, normalize, pack, unpack_new};
use tempfile::TempDir;

/// Creates a directory. A name that ends with `/` is a directory, and `->x` is a link to `x`.
fn directory(files: &[(&str, &str)]) -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for (name, content) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        let created = match content.strip_prefix("->") {
            Some(target) => std::os::unix::fs::symlink(target, path),
            None if name.ends_with('/') => fs::create_dir(path),
            None => fs::write(path, content),
        };
        created.expect("a file");
    }
    directory
}

fn packed(selection: &Selection) -> Vec<u8> {
    let mut tree = Vec::new();
    pack(selection, &mut tree).expect("a tree");
    tree
}

fn workspace(directory: &Path) -> Vec<u8> {
    packed(&Selection::workspace(directory, &[]).expect("a workspace"))
}

fn unpack(tree: &[u8], directory: &Path) -> std::io::Result<()> {
    unpack_new(tree, directory, Path::new("")).map(drop)
}

fn normalized(archive: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut tree = Vec::new();
    let times = normalize(archive, &mut tempfile::tempfile()?, &mut tree)?;
    tree.extend(times.encode());
    Ok(tree)
}

/// Returns the paths of an archive, separated by spaces.
fn names(tree: &[u8]) -> String {
    let mut archive = tar::Archive::new(tree);
    let entries = archive.entries().expect("an archive");
    let paths = entries.map(|entry| entry.expect("an entry").path_bytes().into_owned());
    String::from_utf8_lossy(&paths.collect::<Vec<_>>().join(&b' ')).into_owned()
}

/// Returns the type, the mode and the content of everything below a directory.
fn snapshot(root: &Path) -> BTreeMap<PathBuf, (u32, Vec<u8>)> {
    let (mut found, mut pending) = (BTreeMap::new(), vec![PathBuf::new()]);
    while let Some(parent) = pending.pop() {
        for entry in fs::read_dir(root.join(&parent)).expect("a directory") {
            let entry = entry.expect("an entry");
            let metadata = entry.metadata().expect("metadata");
            let path = parent.join(entry.file_name());
            let content = if metadata.is_dir() {
                pending.push(path.clone());
                Vec::new()
            } else if metadata.is_symlink() {
                let target = fs::read_link(entry.path()).expect("a link");
                target.into_os_string().into_encoded_bytes()
            } else {
                fs::read(entry.path()).expect("a file")
            };
            found.insert(path, (metadata.permissions().mode(), content));
        }
    }
    found
}

/// Returns an archive of entries with any names. The text is the content, or a link's target.
fn archive(entries: &[(tar::EntryType, &str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (kind, name, text) in entries {
        let mut header = tar::Header::new_gnu();
        let is_link = kind.is_symlink() || kind.is_hard_link();
        let (target, content) = if is_link { (*text, "") } else { ("", *text) };
        let fields = header.as_old_mut();
        fields.name[..name.len()].copy_from_slice(name.as_bytes());
        fields.linkname[..target.len()].copy_from_slice(target.as_bytes());
        header.set_entry_type(*kind);
        header.set_mode(0o6755);
        header.set_size(content.len() as u64);
        header.set_cksum();
        let appended = builder.append(&header, content.as_bytes());
        appended.expect("an entry");
    }
    builder.into_inner().expect("an archive")
}
