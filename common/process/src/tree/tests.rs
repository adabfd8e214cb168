//! Trees as tasks leave them: with links, mounts, closed directories and great depth.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use rustix::fs::{CWD, Mode, OFlags, mkdirat, openat};
use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
use rustix::thread::UnshareFlags;

use super::*;

const MIB: u64 = 1 << 20;

/// A tree, and a directory beside it whose file must not be touched.
struct Place(tempfile::TempDir);

impl Place {
    fn new() -> Self {
        let place = Self(tempfile::tempdir().unwrap());
        fs::create_dir_all(place.path("tree/a/b")).unwrap();
        fs::create_dir(place.path("outside")).unwrap();
        for file in ["tree/a/b/file", "outside/data"] {
            fs::write(place.path(file), vec![1; MIB as usize]).unwrap();
        }
        place
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn used_megabytes(&self) -> u64 {
        let mut usage = Usage::default();
        for name in ["tree", "tree", "missing"] {
            usage.add(&self.path(name)).unwrap();
        }
        usage.bytes / MIB
    }

    fn owner(&self, name: &str) -> u32 {
        fs::symlink_metadata(self.path(name)).unwrap().uid()
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Runs work on a thread of its own, because namespaces and credentials are per thread.
fn on_thread(work: impl FnOnce() + Send) {
    std::thread::scope(|scope| scope.spawn(work).join().unwrap());
}

#[test]
fn links_are_not_followed() {
    let place = Place::new();
    symlink(place.path("outside"), place.path("tree/a/link")).unwrap();
    fs::hard_link(place.path("tree/a/b/file"), place.path("tree/again")).unwrap();
    assert_eq!(place.used_megabytes(), 1);
    remove_below(&place.path("tree"), Path::new("a/link/data")).unwrap_err();
    remove_below(&place.path("tree"), Path::new("../outside")).unwrap_err();
    symlink(place.path("outside"), place.path("link")).unwrap();
    for name in ["link", "tree", "tree", "tree/a"] {
        remove(&place.path(name)).unwrap();
        assert!(fs::symlink_metadata(place.path(name)).is_err());
    }
    assert!(place.path("outside/data").exists());
}

#[test]
fn file_changes_its_owner_only_if_all_its_links_are_in_the_tree() {
    if crate::prerequisites::skip_without_root() {
        return;
    }
    let place = Place::new();
    fs::hard_link(place.path("tree/a/b/file"), place.path("tree/own")).unwrap();
    for name in ["tree/foreign", "tree/a/foreign"] {
        fs::hard_link(place.path("outside/data"), place.path(name)).unwrap();
    }
    change_owner(&place.path("tree"), 7, 7).unwrap();
    let names = ["tree", "tree/own", "outside/data"];
    assert_eq!(names.map(|name| place.owner(name)), [7, 7, 0]);
}

#[test]
fn mounts_are_not_entered() {
    if crate::prerequisites::skip_without_root() {
        return;
    }
    let place = Place::new();
    fs::create_dir(place.path("tree/a/dir")).unwrap();
    fs::write(place.path("tree/file"), "").unwrap();
    on_thread(|| {
        #[expect(deprecated, reason = "it is unsafe for descriptors, not for mounts")]
        rustix::thread::unshare(UnshareFlags::NEWNS).unwrap();
        let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
        mount_change("/", private).unwrap();
        mount_bind(place.path("outside"), place.path("tree/a/dir")).unwrap();
        mount_bind(place.path("outside/data"), place.path("tree/file")).unwrap();

        assert_eq!(place.used_megabytes(), 1);
        change_owner(&place.path("tree"), 7, 7).unwrap();
        let names = ["tree", "tree/a/b/file", "outside", "outside/data"];
        assert_eq!(names.map(|name| place.owner(name)), [7, 7, 0, 0]);
        let left = remove(&place.path("tree")).unwrap_err();
        assert!(left.has_only_mounts() && left.count == 2, "{left}");
        assert!(!place.path("tree/a/b").exists());
        let left = remove(&place.path("tree/a/dir")).unwrap_err();
        assert_eq!(left.path, place.path("tree/a/dir"));
        remove_below(&place.path("tree"), Path::new("a/dir/data")).unwrap_err();
    });
    assert!(place.path("outside/data").exists());
}

#[test]
fn depth_is_not_limited() {
    let place = Place::new();
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let mut dir = openat(CWD, place.path("tree"), flags, Mode::empty()).unwrap();
    for _ in 0..5_000 {
        mkdirat(&dir, "deeper", Mode::RWXU).unwrap();
        dir = openat(&dir, "deeper", flags, Mode::empty()).unwrap();
    }
    rustix::fs::renameat(CWD, place.path("outside/data"), &dir, "data").unwrap();
    drop(dir);
    assert!(place.used_megabytes() >= 2);
    empty(&place.path("tree")).unwrap();
    assert_eq!(fs::read_dir(place.path("tree")).unwrap().count(), 0);
}

#[test]
fn closed_directory_is_reported_when_measured_and_opened_when_removed() {
    on_thread(|| {
        if is_root() {
            rustix::thread::set_thread_uid(Uid::from_raw(65_534)).unwrap();
        }
        let place = Place::new();
        fs::write(place.path("tree/file"), vec![1; MIB as usize]).unwrap();
        fs::set_permissions(place.path("tree/a"), Permissions::from_mode(0o000)).unwrap();
        let mut usage = Usage::default();
        let left = usage.add(&place.path("tree")).unwrap_err();
        assert_eq!((left.path, usage.bytes / MIB), (place.path("tree/a"), 1));
        remove(&place.path("tree")).unwrap();
        assert!(!place.path("tree").exists());
    });
}

#[test]
fn walk_does_not_follow_a_directory_that_is_moved_out() {
    let place = Place::new();
    for dir in ["tree/a/c/d", "tree/a/b/e", "outside/b", "outside/c"] {
        fs::create_dir_all(place.path(dir)).unwrap();
    }
    let file_id = |name| Node::open(&place.path(name)).unwrap().file_id();
    let outside = ["outside", "outside/b", "outside/c"].map(file_id);
    let mut movable = Vec::from(["tree/a/b", "tree/a/c"].map(|name| (file_id(name), name)));
    let (tree, mut entered) = (place.path("tree"), 0);
    let visit = |step: Step<'_>| {
        if let Step::Enter(dir) = step {
            entered += 1;
            assert!(!outside.contains(&dir.file_id()));
            if let Some((_, name)) = movable.iter().find(|it| it.0 == dir.file_id()) {
                fs::rename(place.path(name), place.path("outside/moved"))?;
                movable.clear();
            }
        }
        Ok(())
    };
    walk(&tree, &Node::open(&tree).unwrap(), visit).unwrap();
    assert_eq!(entered, 6);
}
