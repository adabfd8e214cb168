//! Properties that hold for directories and archives generated from fixed seeds.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use caprock_model::SplitMix64;
use caprock_model::tree::{Chunk, Digest, MAX_CHUNK_BYTES};
use caprock_trees::{Chunker, Selection, chunks, cut, read_again, result_chunks, times};
use tar::EntryType::{Directory, Link, Regular, Symlink};

use super::{archive, directory, normalized, packed, snapshot, unpack, workspace};

fn pick<T: Copy>(random: &mut SplitMix64, choices: &[T]) -> T {
    choices[random.next_u64() as usize % choices.len()]
}

fn bytes(random: &mut SplitMix64, count: usize) -> Vec<u8> {
    let words = std::iter::repeat_with(|| random.next_u64().to_le_bytes());
    words.flatten().take(count).collect()
}

/// Fills a directory with names and sizes around the limits of the tar format.
fn fill(root: &Path, random: &mut SplitMix64) -> io::Result<()> {
    let (mut parents, mut files) = (vec![root.to_owned()], Vec::<PathBuf>::new());
    for number in 0..30 {
        let parent = &parents[random.next_u64() as usize % parents.len()];
        let letter = pick(random, b"a.- \xff\\");
        let mut name = vec![letter; pick(random, &[1, 1, 97, 98, 99, 200])];
        name.extend(format!("{number:02}").bytes());
        let path = parent.join(OsStr::from_bytes(&name));
        match (random.next_u64() % 6, files.last()) {
            (0, _) => {
                fs::create_dir(&path)?;
                fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
                parents.push(path);
            }
            (1, _) => symlink("t".repeat(pick(random, &[1, 100, 101, 250])), path)?,
            (2, Some(original)) => fs::hard_link(original, path)?,
            _ => {
                let size = pick(random, &[0, 1, 511, 512, 513, 140_000]);
                fs::write(&path, bytes(random, size))?;
                let mode = pick(random, &[0o644, 0o755, 0o600]);
                fs::set_permissions(&path, fs::Permissions::from_mode(mode))?;
                files.push(path);
            }
        }
    }
    for path in snapshot(root).keys() {
        let time = (1 << 60) + random.next_u64() % (1 << 58);
        times::set(&root.join(path), time)?;
    }
    Ok(())
}

#[test]
fn directory_its_copy_and_its_foreign_archives_are_one_tree() {
    for seed in 0..20 {
        let (original, copy) = (directory(&[]), directory(&[]));
        fill(original.path(), &mut SplitMix64::new(seed)).unwrap();
        let selection = Selection::workspace(original.path(), &[]).unwrap();
        let tree = packed(&selection);
        let tar = ..selection.size() as usize;
        assert!(tree[tar].ends_with(&[0; 1024]) && tree[tar.end..][0] != 0);

        unpack(&tree[..], copy.path()).unwrap();
        let is_same = snapshot(copy.path()) == snapshot(original.path());
        assert!(is_same && workspace(copy.path()) == tree, "seed {seed}");
        assert!(normalized(&tree).unwrap()[tar] == tree[tar], "seed {seed}");
        // Only the second format has fractions of a second.
        for (format, end) in [("--format=gnu", tar.end), ("--format=pax", tree.len())] {
            let mut tar = Command::new("tar");
            tar.args(["-cf", "-", format, "."])
                .current_dir(original.path());
            let foreign = normalized(&tar.output().unwrap().stdout).unwrap();
            assert!(foreign[..end] == tree[..end], "{seed} {format}");
        }
    }
}

#[test]
fn chunks_depend_only_on_the_content() {
    for seed in 0..6 {
        let random = &mut SplitMix64::new(seed);
        let sizes = [0, 1, MAX_CHUNK_BYTES, MAX_CHUNK_BYTES + 1, 5 << 20, 6 << 20];
        let stream = bytes(random, sizes[seed as usize]);
        let read: Vec<(Chunk, Vec<u8>)> = chunks(&stream[..]).map(Result::unwrap).collect();
        assert!(read.iter().flat_map(|it| &it.1).eq(&stream), "seed {seed}");
        assert!(read.iter().all(|it| it.0.digest == Digest::of(&it.1)));

        let mut chunker = Chunker::new(|_, _| Ok(()));
        for piece in stream.chunks(pick(random, &[511, 70_001, 3 << 20])) {
            chunker.write_all(piece).unwrap();
        }
        let written = chunker.finish().unwrap().chunks;
        assert!(written.iter().eq(read.iter().map(|it| &it.0)), "{seed}");
    }
}

#[test]
fn inserted_line_changes_few_chunks() {
    let (project, random) = (directory(&[]), &mut SplitMix64::new(1));
    let path = |number: u64| project.path().join(format!("{number:04}.py"));
    for number in 0..1000 {
        fs::write(path(number), bytes(random, 20_000)).unwrap();
    }
    let list = || {
        let selection = Selection::workspace(project.path(), &[]).unwrap();
        BTreeSet::from_iter(
            cut(&selection, true, |_, _| Ok(()))
                .unwrap()
                .manifest
                .chunks,
        )
    };
    let mut before = list();
    for _ in 0..8 {
        let edited = path(random.next_u64() % 1000);
        let content = [bytes(random, 600), fs::read(&edited).unwrap()].concat();
        fs::write(edited, content).unwrap();
        let after = list();
        let changed: u32 = after.difference(&before).map(|it| it.size).sum();
        assert!((1..5_000_000).contains(&changed), "{changed}");
        before = after;
    }
}

#[test]
fn new_time_changes_no_chunk_of_the_content_and_splits_no_small_result() {
    for (size, result_is_split) in [(2, false), (300_000, true), (3 << 20, true)] {
        let project = directory(&[]);
        let path = project.path().join("data");
        fs::write(&path, bytes(&mut SplitMix64::new(1), size)).unwrap();
        let selection = Selection::workspace(project.path(), &[]).unwrap();
        let plain = cut(&selection, false, |_, _| Ok(())).unwrap();
        for time in [1, 2] {
            times::set(&path, time).unwrap();
            let timed = cut(&selection, true, |_, _| Ok(())).unwrap();
            assert!(timed.name.has_times() && timed.name.content == plain.name.tree);
            assert_eq!(timed.name.to_string().parse(), Ok(timed.name));
            assert!(timed.manifest.chunks.starts_with(&plain.manifest.chunks));
            let tree = packed(&selection);
            let result = result_chunks(&tree[..], selection.size()).map(|it| it.unwrap().0);
            let result = Vec::from_iter(result);
            assert_eq!(result == timed.manifest.chunks, result_is_split);
            assert!(result_is_split || result.len() == 1);
        }
    }
}

#[test]
fn no_time_is_unpacked_in_the_future_and_a_tree_without_times_has_one() {
    let project = directory(&[("a", ""), ("b", ""), ("c", "")]);
    for (name, time) in [("a", 9 << 59), ("b", 8 << 59), ("c", 7)] {
        times::set(&project.path().join(name), time).unwrap();
    }
    let selection = Selection::workspace(project.path(), &[]).unwrap();
    let times_after = |tree: &[u8]| {
        let copy = directory(&[]);
        unpack(tree, copy.path()).unwrap();
        fs::write(copy.path().join("built"), "").unwrap();
        let status = |name| fs::metadata(copy.path().join(name)).unwrap();
        ["built", "a", "b", "c"].map(|name| status(name).modified().unwrap())
    };
    let tree = packed(&selection);
    assert!(times_after(&tree).is_sorted_by(|a, b| a > b));
    let [built, a, b, c] = times_after(&tree[..selection.size() as usize]);
    assert!(built > a && a == b && b == c);
}

#[test]
fn chunk_is_read_again_unless_it_has_changed() {
    let (project, random) = (directory(&[]), &mut SplitMix64::new(1));
    let (path, mut content) = (project.path().join("data"), bytes(random, 6 << 20));
    fs::write(&path, &content).unwrap();
    let selection = Selection::workspace(project.path(), &[]).unwrap();
    let manifest = cut(&selection, true, |_, _| Ok(())).unwrap().manifest;
    let again = |chunk: Chunk| {
        let mut received = Vec::new();
        let mut receive = |_: Chunk, bytes: Vec<u8>| -> io::Result<()> {
            received.push(Digest::of(&bytes));
            Ok(())
        };
        let wanted = BTreeSet::from([chunk]);
        let is_found = read_again(&selection, &manifest, &wanted, &mut receive).unwrap();
        assert_eq!(received, Vec::from_iter(is_found.then_some(chunk.digest)));
        is_found
    };
    assert!(manifest.chunks.iter().all(|chunk| again(*chunk)));
    content[0] ^= 1;
    fs::write(&path, &content).unwrap();
    assert!(!again(manifest.chunks[0]) && again(manifest.chunks[1]));
    fs::write(&path, "short").unwrap();
    assert!(!again(manifest.chunks[1]));
}

#[test]
fn no_sequence_of_archives_writes_outside() {
    for seed in 0..300 {
        let random = &mut SplitMix64::new(seed);
        let outer = directory(&[("x/y/private/a", "secret"), ("x/y/sandbox/", "")]);
        let base = outer.path().join("x/y");
        let absolute = base.join("private").display().to_string();
        let outside = || {
            let mut all = snapshot(outer.path());
            all.retain(|path, _| !path.starts_with("x/y/sandbox"));
            all
        };
        let before = outside();
        let paths = ["a", "b", "a/a", "a/b", "b/a", "b/a/a", "../private/a", "."];
        let targets = ["..", "../private", "../private/a", "a", &absolute];
        for _ in 0..4 {
            let entries = [(); 3].map(|()| {
                let kind = pick(
                    random,
                    &[Regular, Regular, Symlink, Symlink, Directory, Link],
                );
                (kind, pick(random, &paths), pick(random, &targets))
            });
            // Most of these are refused, after some of their entries have been written.
            unpack(&archive(&entries)[..], &base.join("sandbox")).ok();
        }
        assert_eq!(outside(), before, "seed {seed}");
        let inside = snapshot(&base.join("sandbox"));
        assert!(inside.values().all(|it| it.0 & 0o7000 == 0), "seed {seed}");
    }
}
