//! Checks a simulator's `regressions.txt`. The tests of both simulators include this module.
//!
//! A line `SEED MARK [FLAGS] TEXT` promises that a run reaches the mark and violates no property.
//! The seed is only a shortcut: if it produces a different run, a search finds one that reaches the
//! mark. With `CAPROCK_RENEW_SEEDS=N`, the search tries N seeds and stores those that it finds.

use std::collections::{BTreeMap, BTreeSet};

/// Cargo runs a test in the directory of its crate.
const FILE: &str = "regressions.txt";
/// What `script/chaos/explore-seeds` writes in the place of a mark.
const UNNAMED: &str = "?";
/// The search starts after the fixed seeds, so that it repeats none of them.
const FIRST_SEARCHED: u64 = 1_000;

/// The marks that a run has reached.
pub type Marks = BTreeSet<String>;

struct Entry<'a> {
    line: usize,
    seed: u64,
    mark: &'a str,
    flags: Vec<&'a str>,
    /// The line without its seed.
    rest: &'a str,
}

/// Parses the lines that have a seed. `tests/tidy` checks those that name a test.
fn entries(text: &str) -> Vec<Entry<'_>> {
    let lines = text.lines().enumerate();
    let lines = lines.filter(|(_, it)| !(it.is_empty() || it.starts_with('#')));
    let lines = lines.filter(|(_, it)| !it.starts_with("test "));
    let entries = lines.map(|(line, text)| {
        let parts = text.split_once(' ');
        let parts = parts.and_then(|(seed, rest)| Some((seed.parse().ok()?, rest)));
        let (seed, rest) = parts.unwrap_or_else(|| panic!("{FILE}: no seed and mark in '{text}'"));
        let mut words = rest.split(' ');
        Entry {
            line,
            seed,
            mark: words.next().unwrap_or_default(),
            flags: words.take_while(|word| word.starts_with("--")).collect(),
            rest,
        }
    });
    entries.collect()
}

/// Checks every line, and searches at most `searched` seeds for each mark. `run` receives a seed
/// and its flags, and must panic if the run violates a property.
pub fn check(searched: u64, run: impl Fn(u64, &[&str]) -> Marks) {
    let renewed = std::env::var("CAPROCK_RENEW_SEEDS").ok();
    let renewed = renewed.map(|it| it.parse().expect("CAPROCK_RENEW_SEEDS is a number"));
    let searched: u64 = renewed.unwrap_or(searched);
    let text = std::fs::read_to_string(FILE).expect("the regression file is readable");
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let entries = entries(&text);
    let mut runs: BTreeMap<(u64, Vec<&str>), Marks> = BTreeMap::new();
    let mut problems = Vec::new();
    for entry in &entries {
        let (seed, mark, flags) = (entry.seed, entry.mark, &entry.flags);
        let mut reaches = |seed: &u64| {
            let known = runs.entry((*seed, flags.clone()));
            known.or_insert_with(|| run(*seed, flags)).contains(mark)
        };
        if reaches(&seed) {
            continue;
        }
        if mark == UNNAMED {
            problems.push(format!(
                "seed {seed} passes now, but has no mark: name the state in which it failed, or a \
                 test of that state, as docs/internals/chaos.md describes"
            ));
            continue;
        }
        let listed = entries.iter().filter(|other| other.flags == *flags);
        let listed = listed.map(|other| other.seed);
        let mut candidates = listed.chain(FIRST_SEARCHED..FIRST_SEARCHED + searched);
        let Some(found) = candidates.find(reaches) else {
            problems.push(format!(
                "neither seed {seed} nor {searched} others reach {mark}: run \
                 `script/chaos/explore-seeds --renew`, or replace the line with a test of that \
                 state"
            ));
            continue;
        };
        println!("seed {seed} no longer reaches {mark}, but seed {found} does");
        if renewed.is_some() {
            lines[entry.line] = format!("{found} {}", entry.rest);
            let written = std::fs::write(FILE, lines.join("\n") + "\n");
            written.expect("the regression file is writable");
        }
    }
    assert!(problems.is_empty(), "{FILE}:\n  {}", problems.join("\n  "));
}
