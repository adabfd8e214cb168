//! Tests that archives are extracted according to their content, regardless of their names.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use zip::CompressionMethod;
use zip::write::SimpleFileOptions;

use super::{fetch_into, item, sandbox_and_source};

fn tar_with(entries: &[(&str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, content) in entries {
        let mut header = tar::Header::new_gnu();
        // The name is written directly, because `set_path` rejects malicious paths.
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_cksum();
        builder.append(&header, content.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap()
}

type Packing = fn(&[u8]) -> Vec<u8>;

fn gzip(data: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(data).unwrap();
    encoder.finish().unwrap()
}

fn bzip2(data: &[u8]) -> Vec<u8> {
    let mut encoder = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
    encoder.write_all(data).unwrap();
    encoder.finish().unwrap()
}

fn xz(data: &[u8]) -> Vec<u8> {
    let options = lzma_rust2::XzOptions::with_preset(1);
    let mut encoder = lzma_rust2::XzWriter::new(Vec::new(), options).unwrap();
    encoder.write_all(data).unwrap();
    encoder.finish().unwrap()
}

fn zstd(data: &[u8]) -> Vec<u8> {
    zstd::encode_all(data, 1).unwrap()
}

#[test]
fn archives_are_extracted_unless_disabled() {
    let (sandbox, source) = sandbox_and_source();
    let archive = source.path().join("a.tar.gz");
    fs::write(&archive, gzip(&tar_with(&[("dir/hello", "hi")]))).unwrap();
    let mut wanted = item(archive.display().to_string());
    wanted.extract = false;
    fetch_into(sandbox.path(), std::slice::from_ref(&wanted)).unwrap();
    assert_eq!(names_in(sandbox.path()), ["a.tar.gz"]);
    wanted.extract = true;
    fetch_into(sandbox.path(), &[wanted]).unwrap();
    assert_eq!(fs::read(sandbox.path().join("dir/hello")).unwrap(), b"hi");
    assert_eq!(names_in(sandbox.path()), ["a.tar.gz", "dir"]);
}

fn names_in(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

#[test]
fn tar_is_detected_by_content_for_every_compression() {
    let plain: Packing = <[u8]>::to_vec;
    let names = [
        "a.tar",
        "a.tar.gz",
        "a.tgz",
        "a.tar.bz2",
        "a.tbz2",
        "a.tar.xz",
        "a.txz",
        "a.tar.zst",
        "a.tzst",
        "a.zip",
    ];
    for (index, packing) in [plain, gzip, bzip2, xz, zstd].iter().enumerate() {
        for name in names {
            let (sandbox, source) = sandbox_and_source();
            let archive = source.path().join(name);
            // The first file name starts with "PK", which must not be mistaken for the zip magic
            // number.
            let tar = tar_with(&[("PKG-INFO", "1"), ("dir/x", "2")]);
            fs::write(&archive, packing(&tar)).unwrap();
            fetch_into(sandbox.path(), &[item(archive.display().to_string())]).unwrap();
            let read = fs::read(sandbox.path().join("dir/x")).unwrap();
            assert_eq!(read, b"2", "{name}, packing {index}");
        }
    }
}

fn zip_with(method: CompressionMethod) -> Vec<u8> {
    let mut writer = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    let options = SimpleFileOptions::default().compression_method(method);
    let executable = options.unix_permissions(0o750);
    writer.start_file("d/run", executable).unwrap();
    writer.write_all("zipped ".repeat(1000).as_bytes()).unwrap();
    writer
        .start_file("d/fixed", options.unix_permissions(0o444))
        .unwrap();
    writer.add_symlink("d/link", "run", options).unwrap();
    writer.finish().unwrap().into_inner()
}

#[test]
fn zips_of_all_methods_can_be_extracted_repeatedly() {
    for method in [
        CompressionMethod::Stored,
        CompressionMethod::Deflated,
        CompressionMethod::Bzip2,
        CompressionMethod::Zstd,
        CompressionMethod::Xz,
    ] {
        for name in ["a.zip", "a.tar"] {
            let (sandbox, source) = sandbox_and_source();
            let archive = source.path().join(name);
            fs::write(&archive, zip_with(method)).unwrap();
            let wanted = item(archive.display().to_string());
            fetch_into(sandbox.path(), &[wanted.clone(), wanted]).unwrap();
            let read = fs::read(sandbox.path().join("d/link")).unwrap();
            assert_eq!(read.len(), 7000, "{method}");
            let mode = |name: &str| sandbox.path().join(name).metadata().unwrap().mode() & 0o777;
            assert_eq!((mode("d/run"), mode("d/fixed")), (0o750, 0o444));
        }
    }
}

/// Builds a tar archive with a file, a hard link and a symbolic link to it, in a read-only
/// directory.
fn tar_with_links() -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    let mut dir = tar::Header::new_gnu();
    dir.set_entry_type(tar::EntryType::Directory);
    dir.set_mode(0o555);
    dir.set_size(0);
    builder.append_data(&mut dir, "d/", &b""[..]).unwrap();
    let mut file = tar::Header::new_gnu();
    file.set_mode(0o640);
    file.set_size(1);
    builder.append_data(&mut file, "d/file", &b"x"[..]).unwrap();
    for (kind, name, target) in [
        (tar::EntryType::Link, "d/hard", "d/file"),
        (tar::EntryType::Symlink, "d/soft", "file"),
    ] {
        let mut link = tar::Header::new_gnu();
        link.set_entry_type(kind);
        link.set_size(0);
        builder.append_link(&mut link, name, target).unwrap();
    }
    builder.into_inner().unwrap()
}

#[test]
fn links_and_modes_survive_and_an_archive_can_be_unpacked_again() {
    let (sandbox, source) = sandbox_and_source();
    let archive = source.path().join("a.tar");
    fs::write(&archive, tar_with_links()).unwrap();
    let wanted = item(archive.display().to_string());
    for _ in 0..2 {
        fetch_into(sandbox.path(), std::slice::from_ref(&wanted)).unwrap();
        let of = |name: &str| sandbox.path().join(name).symlink_metadata().unwrap();
        assert_eq!(of("d").mode() & 0o777, 0o555);
        assert_eq!(of("d/file").mode() & 0o777, 0o640);
        assert_eq!(of("d/hard").ino(), of("d/file").ino());
        assert_eq!(
            fs::read_link(sandbox.path().join("d/soft")).unwrap(),
            Path::new("file")
        );
        assert_eq!(names_in(sandbox.path()), ["a.tar", "d"]);
    }
}

#[test]
fn sparse_files_are_expanded() {
    let (sandbox, source) = sandbox_and_source();
    let mut builder = tar::Builder::new(Vec::new());
    let packed = [
        // This is the form that macOS tar writes.
        ("d/GNUSparseFile.0/a", "2\n1000\n3\n2000\n0\n", "abc"),
        ("d/GNUSparseFile.0/b", "2\n0\n2\n1998\n2\n", "0123"),
    ];
    for (name, list, content) in packed {
        let fields: [(&str, &[u8]); 2] =
            [("GNU.sparse.major", b"1"), ("GNU.sparse.realsize", b"2000")];
        builder.append_pax_extensions(fields).unwrap();
        let data = format!("{list:\0<512}{content}");
        let mut header = tar::Header::new_ustar();
        header.set_size(data.len() as u64);
        header.set_mode(0o750);
        builder
            .append_data(&mut header, name, data.as_bytes())
            .unwrap();
    }
    let archive = source.path().join("a.tar");
    fs::write(&archive, builder.into_inner().unwrap()).unwrap();
    fetch_into(sandbox.path(), &[item(archive.display().to_string())]).unwrap();
    let dir = sandbox.path().join("d");
    assert_eq!(names_in(&dir), ["a", "b"]);
    let expected = [(1000, "abc", 997), (0, "01", 1996)];
    for (name, (before, text, after)) in ["a", "b"].iter().zip(expected) {
        let end = if *name == "b" { "23" } else { "" };
        let whole = format!("{}{text}{}{end}", "\0".repeat(before), "\0".repeat(after));
        assert!(
            fs::read(dir.join(name)).unwrap() == whole.as_bytes(),
            "{name}"
        );
        assert_eq!(dir.join(name).metadata().unwrap().mode() & 0o777, 0o750);
    }
}

#[test]
fn archive_is_merged_with_existing_files() {
    let (sandbox, source) = sandbox_and_source();
    fs::create_dir_all(sandbox.path().join("kept")).unwrap();
    fs::write(sandbox.path().join("kept/old"), "old").unwrap();
    fs::write(sandbox.path().join("kept/new"), "old").unwrap();
    fs::write(sandbox.path().join("was-a-file"), "old").unwrap();
    let archive = source.path().join("a.tar");
    fs::write(
        &archive,
        tar_with(&[("kept/new", "new"), ("was-a-file/x", "new")]),
    )
    .unwrap();
    fetch_into(sandbox.path(), &[item(archive.display().to_string())]).unwrap();
    let read = |name: &str| fs::read_to_string(sandbox.path().join(name)).unwrap();
    assert_eq!(
        [read("kept/old"), read("kept/new"), read("was-a-file/x")],
        ["old", "new", "new"]
    );
}

#[test]
fn a_single_file_is_unpacked_beside_the_archives() {
    let (sandbox, source) = sandbox_and_source();
    let packed = source.path().join("a.txt.gz");
    fs::write(&packed, gzip(b"text")).unwrap();
    let mut wanted = item(packed.display().to_string());
    wanted.output_file = Some("sub/a.txt.gz".into());
    fetch_into(sandbox.path(), &[wanted]).unwrap();
    assert_eq!(fs::read(sandbox.path().join("a.txt")).unwrap(), b"text");
}

#[test]
fn file_with_an_archive_name_but_other_content_is_rejected() {
    for name in ["a.tgz", "a.tar", "a.zip"] {
        let (sandbox, source) = sandbox_and_source();
        let file = source.path().join(name);
        fs::write(&file, "<html>log in first</html>".repeat(100)).unwrap();
        let text = fetch_into(sandbox.path(), &[item(file.display().to_string())])
            .unwrap_err()
            .to_string();
        let end = format!("Failed to extract {name}: unknown archive format");
        assert!(text.ends_with(&end), "{text}");
        assert_eq!(names_in(sandbox.path()), [name]);
    }
}

#[test]
fn empty_archive_is_accepted() {
    let (sandbox, source) = sandbox_and_source();
    let file = source.path().join("a.tar");
    fs::write(&file, tar_with(&[])).unwrap();
    fetch_into(sandbox.path(), &[item(file.display().to_string())]).unwrap();
    assert_eq!(names_in(sandbox.path()), ["a.tar"]);
}

#[test]
fn symlink_from_one_archive_cannot_let_another_escape_the_sandbox() {
    let (parent, source) = sandbox_and_source();
    let sandbox = parent.path().join("sandbox");
    fs::create_dir(&sandbox).unwrap();
    let mut builder = tar::Builder::new(Vec::new());
    let mut link = tar::Header::new_gnu();
    link.set_entry_type(tar::EntryType::Symlink);
    link.set_size(0);
    builder
        .append_link(&mut link, "door", parent.path())
        .unwrap();
    let (first, second) = (source.path().join("1.tar"), source.path().join("2.tar"));
    fs::write(&first, builder.into_inner().unwrap()).unwrap();
    fs::write(&second, tar_with(&[("door/escaped", "x")])).unwrap();
    let items = [first, second].map(|archive| item(archive.display().to_string()));
    let text = fetch_into(&sandbox, &items).unwrap_err().to_string();
    assert!(text.ends_with("door leads out of the sandbox"), "{text}");
    assert!(!parent.path().join("escaped").exists());
}

#[test]
fn tar_entries_do_not_leave_the_sandbox() {
    let (parent, source) = sandbox_and_source();
    let sandbox = parent.path().join("sandbox");
    fs::create_dir(&sandbox).unwrap();
    let archive = source.path().join("evil.tar");
    fs::write(&archive, tar_with(&[("../escaped", "x"), ("fine", "y")])).unwrap();
    let _ = fetch_into(&sandbox, &[item(archive.display().to_string())]);
    assert!(!parent.path().join("escaped").exists());
}

#[test]
fn tar_links_cannot_escape_the_sandbox() {
    let (parent, source) = sandbox_and_source();
    let sandbox = parent.path().join("sandbox");
    fs::create_dir(&sandbox).unwrap();
    let mut builder = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Symlink);
    header.set_size(0);
    builder
        .append_link(&mut header, "door", parent.path())
        .unwrap();
    let mut header = tar::Header::new_gnu();
    header.set_size(1);
    header.set_mode(0o644);
    builder
        .append_data(&mut header, "door/escaped", &b"x"[..])
        .unwrap();
    let archive = source.path().join("evil.tar");
    fs::write(&archive, builder.into_inner().unwrap()).unwrap();
    let _ = fetch_into(&sandbox, &[item(archive.display().to_string())]);
    assert!(!parent.path().join("escaped").exists());
}

#[test]
fn zip_entries_do_not_leave_the_sandbox() {
    let (parent, source) = sandbox_and_source();
    let sandbox = parent.path().join("sandbox");
    fs::create_dir(&sandbox).unwrap();
    let path = source.path().join("evil.zip");
    let mut writer = zip::ZipWriter::new(fs::File::create(&path).unwrap());
    let options = zip::write::SimpleFileOptions::default();
    writer
        .add_symlink("door", parent.path().to_string_lossy(), options)
        .unwrap();
    writer.start_file("door/escaped", options).unwrap();
    writer.write_all(b"x").unwrap();
    writer.start_file("../escaped", options).unwrap();
    writer.write_all(b"x").unwrap();
    writer.finish().unwrap();
    let _ = fetch_into(&sandbox, &[item(path.display().to_string())]);
    assert!(!parent.path().join("escaped").exists());
}
