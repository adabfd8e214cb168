//! Checks that the containerizer's modules depend on each other in only one direction.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Returns the source of each module, without its tests.
fn modules() -> BTreeMap<String, String> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/containerizer");
    let paths = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let files = paths.filter(|path| path.is_file() && !path.ends_with("layering_test.rs"));
    files
        .map(|path| {
            let text = fs::read_to_string(&path).unwrap();
            let code = text.split("#[cfg(test)]").next().unwrap();
            (
                path.file_stem().unwrap().to_str().unwrap().to_owned(),
                code.to_owned(),
            )
        })
        .collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty())
}

/// Returns the methods that a module adds to `Containerizer`. Calling one needs no import.
fn methods(code: &str) -> impl Iterator<Item = &str> {
    let blocks = code.split("\nimpl Containerizer {").skip(1);
    let blocks = blocks.filter_map(|block| block.split("\n}").next());
    blocks.flat_map(|block| {
        block
            .split(" fn ")
            .skip(1)
            .filter_map(|rest| words(rest).next())
    })
}

fn uses(code: &str, name: &str, other: &str) -> bool {
    let imports = code
        .split("super::")
        .skip(1)
        .any(|rest| match rest.strip_prefix('{') {
            Some(list) => words(list.split('}').next().unwrap()).any(|word| word == name),
            None => words(rest).next() == Some(name),
        });
    let blocks = code.split("\nimpl Containerizer {").skip(1);
    let blocks = blocks.filter_map(|block| block.split("\n}").next());
    let compact: String = blocks.flat_map(str::split_whitespace).collect();
    let calls = |method: &str| {
        ["self", "this"]
            .iter()
            .any(|on| compact.contains(&format!("{on}.{method}(")))
    };
    imports || methods(other).any(calls)
}

#[test]
fn modules_form_no_cycle() {
    let modules = modules();
    assert!(uses(&modules["recover"], "nested", &modules["nested"]));
    let mut remaining: BTreeSet<&String> = modules.keys().collect();
    while !remaining.is_empty() {
        let is_leaf = |name: &&String| {
            let mut others = remaining.iter().filter(|other| *other != name);
            !others.any(|other| uses(&modules[*name], other, &modules[*other]))
        };
        let leaf = remaining.iter().copied().find(is_leaf);
        let leaf = leaf.unwrap_or_else(|| panic!("there is a cycle among {remaining:?}"));
        remaining.remove(leaf);
    }
}
