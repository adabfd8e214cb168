//! Unpacking of regular and of malicious layers.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};

use proptest::prelude::*;
use tar::{Builder, Header};
use tempfile::TempDir;

use super::*;

/// A layer and its target directory. Nothing may be created outside that directory.
struct Given {
    around: TempDir,
    tar: Builder<Vec<u8>>,
}

impl Given {
    fn new() -> Self {
        let around = tempfile::tempdir().unwrap();
        fs::create_dir(around.path().join("layer")).unwrap();
        fs::write(around.path().join("victim"), "untouched").unwrap();
        Self {
            around,
            tar: Builder::new(Vec::new()),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.around.path().join("layer").join(name)
    }

    /// Adds an entry. The name is written to the header directly, because the library rejects
    /// malicious names.
    fn add(mut self, kind: EntryType, name: &str, link: &str, content: &str) -> Self {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(if kind.is_dir() { 0o750 } else { 0o640 });
        header.set_uid(1234);
        header.set_gid(5678);
        header.set_mtime(1_000_000);
        header.set_size(content.len() as u64);
        header.set_device_major(1).unwrap();
        header.set_device_minor(3).unwrap();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_cksum();
        self.tar.append(&header, content.as_bytes()).unwrap();
        self
    }

    fn file(self, name: &str, content: &str) -> Self {
        self.add(EntryType::Regular, name, "", content)
    }

    fn dir(self, name: &str) -> Self {
        self.add(EntryType::Directory, name, "", "")
    }

    fn link(self, name: &str, target: &str) -> Self {
        self.add(EntryType::Symlink, name, target, "")
    }

    fn attributes(mut self, attributes: &[(&str, &[u8])]) -> Self {
        let names = attributes.iter().map(|(name, value)| (*name, *value));
        self.tar.append_pax_extensions(names).unwrap();
        self
    }

    fn unpack(&self) -> io::Result<Unpacked> {
        self.unpack_as(is_root())
    }

    fn unpack_as(&self, superuser: bool) -> io::Result<Unpacked> {
        let mut bytes = self.tar.get_ref().clone();
        bytes.extend([0; 1024]);
        let unpacked = unpack(&bytes[..], &self.path(""), superuser);
        let victim = fs::read_to_string(self.around.path().join("victim")).unwrap();
        assert_eq!(victim, "untouched");
        let beside = fs::read_dir(self.around.path()).unwrap().count();
        assert_eq!(beside, 2, "the layer has written outside its directory");
        unpacked
    }

    fn is_whiteout(&self, name: &str) -> bool {
        let found = fs::symlink_metadata(self.path(name));
        found.is_ok_and(|found| found.file_type().is_char_device() && found.rdev() == 0)
    }

    fn is_opaque(&self, name: &str) -> bool {
        let by = if is_root() { "trusted" } else { "user" };
        let value = self.attribute(name, &format!("{by}.overlay.opaque"));
        value.as_deref() == Some(b"y")
    }

    fn attribute(&self, name: &str, attribute: &str) -> Option<Vec<u8>> {
        let mut value = [0_u8; 100];
        let read = rustix::fs::lgetxattr(self.path(name), attribute, &mut value[..]);
        read.ok().map(|length| value[..length].to_vec())
    }
}

/// Returns whether the test runs as root. Only root can create devices and change owners.
fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

#[test]
fn all_entry_types_keep_owner_mode_and_time() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let given = Given::new()
        .dir("./")
        .dir("d/")
        .file("d/file", "content")
        .add(EntryType::Link, "hard", "d/file", "")
        .link("d/soft", "/d/file")
        .add(EntryType::Char, "null", "", "")
        .add(EntryType::Block, "disk", "", "")
        .add(EntryType::Fifo, "fifo", "", "")
        // The layer omits these parent directories.
        .file("new/er/file", "");
    let unpacked = given.unpack().unwrap();
    assert!(!unpacked.hides_all && unpacked.bytes > 2 * BLOCK);
    let found = |name: &str| fs::symlink_metadata(given.path(name)).unwrap();
    for name in ["", "d", "d/file", "hard", "d/soft", "null", "disk", "fifo"] {
        let it = found(name);
        assert_eq!((it.uid(), it.gid()), (1234, 5678), "{name}");
        assert_eq!(it.mtime(), 1_000_000, "{name}");
        if !it.is_symlink() {
            let mode = if it.is_dir() { 0o750 } else { 0o640 };
            assert_eq!(it.permissions().mode() & 0o7777, mode, "{name}");
        }
    }
    assert_eq!(found("hard").ino(), found("d/file").ino());
    assert_eq!(fs::read(given.path("hard")).unwrap(), b"content");
    assert_eq!(
        fs::read_link(given.path("d/soft")).unwrap(),
        Path::new("/d/file")
    );
    assert_eq!(found("null").rdev(), rustix::fs::makedev(1, 3));
    assert!(found("disk").file_type().is_block_device());
    assert!(found("fifo").file_type().is_fifo());
    assert_eq!(found("new/er").permissions().mode() & 0o7777, 0o755);
}

#[test]
fn whiteouts_are_converted_for_overlayfs() {
    let given = Given::new()
        .file("a/.wh.gone", "")
        // The same layer recreates these files, before and after the whiteout.
        .dir("before")
        .file(".wh.before", "")
        .file(".wh.behind", "")
        .dir("behind")
        .file(".wh.replaced", "")
        .file("replaced", "new")
        // Whiteouts in an opaque directory would be visible.
        .file("hiding/.wh.one", "")
        .file("hiding/.wh..wh..opq", "")
        .file("hiding/.wh.two", "")
        .file("hiding/own", "")
        .file(".wh..wh.plnk", "");
    assert!(!given.unpack().unwrap().hides_all);
    assert!(given.is_whiteout("a/gone"));
    assert!(given.is_opaque("before") && given.is_opaque("behind"));
    assert_eq!(fs::read(given.path("replaced")).unwrap(), b"new");
    assert!(given.is_opaque("hiding"));
    let names = |dir: &str| {
        let entries = fs::read_dir(given.path(dir)).unwrap();
        let mut names: Vec<_> = entries.map(|e| e.unwrap().file_name()).collect();
        names.sort();
        names
    };
    assert_eq!(names("hiding"), ["own"]);
    assert_eq!(names(""), ["a", "before", "behind", "hiding", "replaced"]);

    let all = Given::new().file(".wh..wh..opq", "").unpack().unwrap();
    assert!(all.hides_all);
    for nothing in [".wh.", ".wh...", ".wh.."] {
        let error = Given::new().file(nothing, "").unpack().unwrap_err();
        assert!(error.to_string().contains(nothing), "{error}");
    }
}

#[test]
fn nothing_is_written_outside_of_the_layer() {
    let refused = [
        Given::new().file("../victim", "x"),
        Given::new().file("a/../../victim", "x"),
        Given::new().link("../new", "x"),
        Given::new().add(EntryType::Link, "hard", "../victim", ""),
        Given::new().add(
            EntryType::Link,
            "hard",
            "/etc/hostname-that-is-not-there",
            "",
        ),
        Given::new().file(".wh...", ""),
        // Hard links must not be created through a symbolic link that leaves the layer.
        Given::new()
            .link("out", "..")
            .add(EntryType::Link, "hard", "out/victim", ""),
    ];
    for given in refused {
        let error = given.unpack().unwrap_err();
        assert!(error.to_string().starts_with('\''), "{error}");
    }
}

#[test]
fn links_resolve_as_in_a_container() {
    let outside = "../../../../../../../../../..";
    let given = Given::new()
        .file("/absolute", "a")
        .file("a/../inner", "b")
        .dir("usr/lib/")
        .link("lib", "/usr/lib")
        .file("lib/x", "c")
        .link("up", outside)
        .file("up/victim", "d")
        // A file replaces the link instead of being written through it.
        .link("victim2", "../victim")
        .file("victim2", "e")
        .link("folder", "..")
        .dir("folder")
        .file("folder/victim", "f");
    given.unpack().unwrap();
    for (name, content) in [
        ("absolute", "a"),
        ("inner", "b"),
        ("usr/lib/x", "c"),
        ("victim", "d"),
        ("victim2", "e"),
        ("folder/victim", "f"),
    ] {
        let found = fs::read_to_string(given.path(name)).unwrap();
        assert_eq!(found, content, "{name}");
    }
    assert!(fs::symlink_metadata(given.path("folder")).unwrap().is_dir());
}

#[test]
fn a_later_entry_replaces_an_earlier_one() {
    let given = Given::new()
        .dir("x")
        .dir("x/y")
        .file("x/y/z", "")
        .file("x", "a file now")
        .file("f", "1")
        .add(EntryType::Link, "g", "f", "")
        .file("f", "2");
    given.unpack().unwrap();
    assert_eq!(fs::read(given.path("x")).unwrap(), b"a file now");
    // The other name keeps the old content.
    assert_eq!(fs::read(given.path("g")).unwrap(), b"1");
}

#[test]
fn overlay_and_security_attributes_are_dropped() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let capability =
        b"\x01\x00\x00\x02\x0a\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00";
    let given = Given::new()
        .attributes(&[
            ("SCHILY.xattr.security.capability", capability),
            ("SCHILY.xattr.user.note", b"a\nb"),
            ("SCHILY.xattr.trusted.overlay.redirect", b"/etc"),
            ("SCHILY.xattr.user.overlay.opaque", b"y"),
        ])
        .file("f", "content");
    given.unpack().unwrap();
    let set = given.attribute("f", "security.capability").unwrap();
    assert_eq!(set, capability);
    assert_eq!(given.attribute("f", "user.note").unwrap(), b"a\nb");
    assert_eq!(given.attribute("f", "trusted.overlay.redirect"), None);
    assert_eq!(given.attribute("f", "user.overlay.opaque"), None);
}

#[test]
fn unprivileged_user_owns_all_files() {
    let given = Given::new()
        .dir("d")
        .file("d/.wh..wh..opq", "")
        .file("d/f", "")
        .file(".wh.gone", "")
        .add(EntryType::Char, "null", "", "");
    given.unpack_as(false).unwrap();
    let own = fs::metadata(given.around.path()).unwrap().uid();
    assert_eq!(fs::metadata(given.path("d/f")).unwrap().uid(), own);
    let opaque = given.attribute("d", "user.overlay.opaque");
    assert_eq!(opaque.as_deref(), Some(&b"y"[..]));
    assert!(given.is_whiteout("gone"));
    assert!(!given.path("null").exists());
}

#[test]
fn truncated_layer_is_an_error() {
    let given = Given::new().file("f", &"x".repeat(2000));
    let bytes = &given.tar.get_ref()[..1500];
    let error = unpack(bytes, &given.path(""), true).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    assert!(error.to_string().contains("'f'"), "{error}");
}

/// Path components that collide in many ways.
const NAMES: &[&str] = &[
    "a",
    "b",
    "..",
    ".",
    "",
    "victim",
    ".wh.a",
    ".wh.b",
    ".wh..wh..opq",
];
const TARGETS: &[&str] = &["a", "b", "..", "", "victim"];

fn path(parts: &'static [&'static str]) -> impl Strategy<Value = String> {
    let parts = proptest::collection::vec(proptest::sample::select(parts), 1..5);
    parts.prop_map(|parts| parts.join("/"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn arbitrary_layers_stay_inside_their_directory(
        entries in proptest::collection::vec((0..5_u8, path(NAMES), path(TARGETS)), 1..12)
    ) {
        let mut given = Given::new();
        for (kind, name, target) in entries {
            given = match kind {
                0 | 1 => given.file(&name, "content"),
                2 => given.dir(&name),
                3 => given.link(&name, &target),
                _ => given.add(EntryType::Link, &name, &target, ""),
            };
        }
        // Unpacking checks the invariant itself. Many of these layers are rejected.
        let _ = given.unpack();
    }
}
