//! Foreign, damaged and hostile archives.

use std::io::ErrorKind;
use std::path::Path;

use caprock_trees::unpack_new;
use tar::EntryType::{
    Char, Directory, Fifo, GNULongName, Link, Regular, Symlink, XGlobalHeader, XHeader,
};

use super::{archive, directory, names, normalized, snapshot, unpack, workspace};

#[test]
fn extras_of_other_tar_programs_are_dropped() {
    let foreign = archive(&[
        (XGlobalHeader, "pax_global_header", "13 comment=a\n"),
        (Regular, "./._b", "\0\x05\x16\x07attributes"),
        (Regular, "./._kept", "ordinary"),
        (Regular, "./b", "old"),
        (Fifo, "./pipe", ""),
        (Char, "./device", ""),
        (Regular, "./b", "new"),
        (Link, "./a//copy", "./b"),
        (Directory, "./", ""),
    ]);
    let (tree, copy) = (normalized(&foreign).unwrap(), directory(&[]));
    assert_eq!(names(&tree), "._kept a a/copy b");
    unpack(&tree[..], copy.path()).unwrap();
    let copied = &snapshot(copy.path())[Path::new("a/copy")];
    assert_eq!(*copied, (0o100_755, b"new".to_vec()));
}

#[test]
fn refusal_of_an_archive_names_its_cause() {
    let whole = archive(&[(Regular, "a", "1"), (Regular, "b", "2")]);
    let sparse = "22 GNU.sparse.major=1\n";
    let long = "x".repeat(2 << 20);
    for (bytes, cause) in [
        (Vec::new(), "is empty"),
        (b"\x1f\x8b\x08\0".to_vec(), "gzip"),
        (b"PK\x03\x04".repeat(200), "ZIP"),
        (b"{}".repeat(400), "not a tar"),
        (whole[..1024].to_vec(), "truncated"),
        (whole[..1536].to_vec(), "truncated"),
        (archive(&[(Regular, "../a", "")]), "not inside"),
        (archive(&[(Regular, "/a", "")]), "not inside"),
        (archive(&[(Link, "a", "../b")]), "not inside"),
        (archive(&[(Link, "a", "b")]), "not an earlier file"),
        (archive(&[(Symlink, "a", "..")]), "outside the workspace"),
        (
            archive(&[(Symlink, "a", "."), (Regular, "a/b", "")]),
            "both",
        ),
        (
            archive(&[(Regular, "a/b", ""), (Symlink, "a", ".")]),
            "both",
        ),
        (
            archive(&[(XHeader, "x", sparse), (Regular, "a", "")]),
            "sparse",
        ),
        (
            archive(&[
                (Regular, "a", ""),
                (GNULongName, "l", &long),
                (Regular, "b", ""),
            ]),
            "1 MB of headers",
        ),
    ] {
        let error = normalized(&bytes).unwrap_err();
        assert!(error.to_string().contains(cause), "{cause}: {error}");
        assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
    }
}

#[test]
fn link_of_an_earlier_archive_is_never_followed() {
    let outer = directory(&[
        ("private/key", "secret"),
        ("sandbox/inputs", "->../private"),
        ("sandbox/key", "->../private/key"),
    ]);
    let (private, sandbox) = (outer.path().join("private"), outer.path().join("sandbox"));
    let before = snapshot(&private);
    let (key, below) = (archive(&[(Regular, "key", "new")]), Path::new("inputs/a"));
    assert!(unpack(&archive(&[(Regular, "inputs/key", "")])[..], &sandbox).is_err());
    assert!(unpack_new(&key[..], &sandbox, below).is_err());
    let error = unpack_new(&key[..], &sandbox, Path::new("")).unwrap_err();
    assert_eq!(error.to_string(), "cannot write 'key': it already exists");
    assert_eq!(snapshot(&private), before);
}

#[test]
fn interrupted_tree_is_never_taken_for_a_whole_one() {
    let tree = workspace(directory(&[("model", "weights")]).path());
    for length in [0, 100, 515, 1024] {
        assert!(unpack(&tree[..length], directory(&[]).path()).is_err());
    }
}
