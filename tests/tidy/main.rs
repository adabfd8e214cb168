//! Enforces the project's style rules, and checks the manual against the code.

mod links;
mod quotes;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const MAX_COLUMNS: usize = 100;
/// Crates without I/O, clock or randomness.
const PURE: &str = "core/";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the workspace")
        .to_owned()
}

/// Returns the paths of all files, relative to the workspace.
fn files() -> Vec<String> {
    let mut found = Vec::new();
    let mut directories = vec![root()];
    while let Some(directory) = directories.pop() {
        let entries = std::fs::read_dir(&directory).expect("a readable directory");
        for path in entries.map(|e| e.expect("a readable entry").path()) {
            let name = path.file_name().map(|n| n.to_string_lossy().into_owned());
            let name = name.unwrap_or_default();
            if !path.is_dir() {
                let relative = path.strip_prefix(root()).expect("below the workspace");
                found.push(relative.display().to_string());
            } else if !name.starts_with('.') && name != "target" {
                directories.push(path);
            }
        }
    }
    found.sort();
    found
}

fn read(path: &str) -> String {
    let text = std::fs::read_to_string(root().join(path));
    text.unwrap_or_else(|error| panic!("cannot read {path}: {error}"))
}

/// Returns all Rust sources with their paths relative to the workspace.
fn sources() -> Vec<(String, String)> {
    let paths = files().into_iter().filter(|path| path.ends_with(".rs"));
    let with_text = |path: String| {
        let text = read(&path);
        (path, text)
    };
    let found: Vec<_> = paths.map(with_text).collect();
    assert!(found.len() > 100, "only {} sources were found", found.len());
    found
}

/// Returns the numbered lines of a file that are compiled into the product, omitting every
/// `#[cfg(test)]` item.
fn product_lines(text: &str) -> Vec<(usize, &str)> {
    let mut kept = Vec::new();
    // This is the indentation of the test item that is being skipped.
    let mut skipped: Option<usize> = None;
    for (index, line) in text.lines().enumerate() {
        let trimmed = line.trim_start();
        let indent = line.len() - trimmed.len();
        match skipped {
            None if trimmed.starts_with("#[cfg(test)]") => skipped = Some(indent),
            None => kept.push((index + 1, line)),
            // rustfmt ends an item at the column where it began.
            Some(at)
                if indent == at && (trimmed.starts_with('}') || trimmed.ends_with([';', ','])) =>
            {
                skipped = None;
            }
            Some(_) => {}
        }
    }
    kept
}

#[test]
fn product_code_after_a_test_item_is_checked() {
    let text =
        "use a;\n#[cfg(test)]\nmod tests {\n    b();\n}\n\nfn c() {}\n#[cfg(test)]\nmod d;\ne";
    let kept: Vec<usize> = product_lines(text).into_iter().map(|(n, _)| n).collect();
    assert_eq!(kept, [1, 6, 7, 10]);
}

/// Returns whether a file is compiled only for tests.
fn is_test(path: &str) -> bool {
    let directories = ["tests/", "/benches/", "/testing/"];
    let files = [
        "/tests.rs",
        "/properties.rs",
        "_test.rs",
        "/testing.rs",
        "/test_support.rs",
        // No release build uses this file.
        "/faults/switch.rs",
    ];
    directories.iter().any(|f| path.contains(f)) || files.iter().any(|f| path.ends_with(f))
}

fn assert_none(problems: &[String], rule: &str) {
    assert!(problems.is_empty(), "{rule}:\n  {}", problems.join("\n  "));
}

#[test]
fn lines_are_short() {
    let mut problems = Vec::new();
    for (path, text) in sources() {
        for (number, line) in text.lines().enumerate() {
            if line.chars().count() > MAX_COLUMNS {
                problems.push(format!("{path}:{}", number + 1));
            }
        }
    }
    assert_none(&problems, "lines too long");
}

/// Counts the pages that are written for users, without the changelog and the generated lists.
#[test]
fn manual_stays_within_its_budget_of_words() {
    const MAX_WORDS: usize = 70_000;
    let lists = ["acls", "api", "flags", "metrics", "problems"];
    let lists = lists.map(|name| format!("docs/reference/{name}.md"));
    let mut pages = files();
    pages.retain(|path| path.starts_with("docs/") && path.ends_with(".md"));
    pages.retain(|path| !path.starts_with("docs/internals/") && !lists.contains(path));
    pages.retain(|path| !path.starts_with("docs/changelog/"));
    pages.push("README.md".to_owned());
    assert!(pages.len() > 30, "only {} pages were found", pages.len());
    let words_of = |path: &String| read(path).split_whitespace().count();
    let words: usize = pages.iter().map(words_of).sum();
    assert!(
        words <= MAX_WORDS,
        "the manual has {words} words, more than {MAX_WORDS}; see the rules in CONTRIBUTING.md"
    );
}

/// Returns the lines of a list without its comments.
fn listed(path: &str) -> Vec<String> {
    let text = read(path);
    let lines = text
        .lines()
        .filter(|it| !it.is_empty() && !it.starts_with('#'));
    lines.map(str::to_owned).collect()
}

/// Returns each name that stands between `before` and `after` in one of the sources.
fn names_between<'a>(
    sources: &'a [(String, String)],
    before: &str,
    after: char,
) -> BTreeSet<&'a str> {
    let rests = sources
        .iter()
        .flat_map(|(_, text)| text.split(before).skip(1));
    rests
        .filter_map(|rest| Some(rest.split_once(after)?.0))
        .collect()
}

fn functions(sources: &[(String, String)]) -> BTreeSet<&str> {
    names_between(sources, "fn ", '(')
}

#[test]
fn every_listed_test_exists() {
    let sources = sources();
    let functions = functions(&sources);
    for list in ["tests/long.txt", "tests/not-quick.txt"] {
        let mut missing = listed(list);
        missing.retain(|name| !functions.contains(name.as_str()));
        assert_none(&missing, &format!("{list} names tests that do not exist"));
    }
}

#[test]
fn every_regression_names_a_test_or_a_mark_and_every_mark_is_named() {
    let sources = sources();
    let code = sources.iter().filter(|(path, _)| !is_test(path));
    let calls = code.flat_map(|(_, text)| text.split("marks::reach").skip(1));
    let marks: BTreeSet<&str> = calls.filter_map(|call| call.split('"').nth(1)).collect();
    let functions = functions(&sources);
    let (mut unnamed, mut problems) = (marks.clone(), Vec::new());
    for list in [
        "chaos/sim/regressions.txt",
        "chaos/raft-sim/regressions.txt",
    ] {
        for line in listed(list) {
            let name = line.split(' ').nth(1).unwrap_or_default();
            unnamed.remove(name);
            let exists = match line.starts_with("test ") {
                true => functions.contains(name),
                false => marks.contains(name),
            };
            if !exists {
                problems.push(format!("{list}: {line}"));
            }
        }
    }
    assert_none(&problems, "regressions whose test or mark does not exist");
    // These tests require that a scenario reaches its marks.
    let required = std::fs::read_to_string(root().join("chaos/sim/tests/simulation.rs")).unwrap();
    unnamed.retain(|mark| !required.contains(&format!("\"{mark}\"")));
    let unnamed = Vec::from_iter(unnamed.into_iter().map(str::to_owned));
    assert_none(&unnamed, "marks that no regression names");
}

/// Such a file has only a seed, which gives another input as soon as the strategy changes.
#[test]
fn failures_of_property_tests_are_kept_as_tests() {
    let mut kept = files();
    kept.retain(|path| path.contains("proptest-regressions"));
    assert_none(
        &kept,
        "write a test with the input after 'shrinks to', and then delete these files",
    );
}

#[test]
fn every_module_has_a_header_comment() {
    let silent = |(path, text): &(String, String)| {
        (!text.trim_start().starts_with("//!")).then(|| path.clone())
    };
    assert_none(
        &sources().iter().filter_map(silent).collect::<Vec<_>>(),
        "no //! at the top",
    );
}

#[test]
fn core_crates_use_no_io_clock_or_randomness() {
    let banned = [
        "tokio",
        "std::time::",
        "std::fs",
        "TcpStream",
        "TcpListener",
        "UdpSocket",
        "std::env",
        "std::thread",
        "rand::",
        "HashMap",
        "HashSet",
        "SystemTime",
    ];
    let mut problems = Vec::new();
    for (path, text) in sources() {
        if !path.starts_with(PURE) || is_test(&path) {
            continue;
        }
        for (number, line) in product_lines(&text) {
            let code = line.split("//").next().unwrap_or_default();
            if let Some(word) = banned.iter().find(|w| code.contains(**w)) {
                problems.push(format!("{path}:{number}: {word}"));
            }
        }
    }
    assert_none(
        &problems,
        "I/O, clock, randomness or unordered maps in the core",
    );
}

#[test]
fn nothing_unwraps_outside_tests() {
    let mut problems = Vec::new();
    for (path, text) in sources() {
        if is_test(&path) {
            continue;
        }
        for (number, line) in product_lines(&text) {
            let code = line.split("//").next().unwrap_or_default();
            if code.contains(".unwrap()") || code.contains("todo!(") {
                problems.push(format!("{path}:{number}"));
            }
        }
    }
    assert_none(&problems, "unwrap or todo outside tests");
}

/// Returns the nodes that can be reached from one node over at least one edge.
fn reachable<'a>(edges: &'a BTreeSet<(String, String)>, start: &'a str) -> BTreeSet<&'a str> {
    let (mut found, mut open) = (BTreeSet::new(), vec![start]);
    while let Some(node) = open.pop() {
        let next = edges
            .iter()
            .filter(|it| it.0 == node)
            .map(|it| it.1.as_str());
        open.extend(next.filter(|it| found.insert(*it)));
    }
    found
}

#[test]
fn crates_do_not_depend_on_large_ones_for_a_few_types() {
    let mut edges = BTreeSet::new();
    for path in files().iter().filter(|it| it.ends_with("/Cargo.toml")) {
        let text = read(path);
        let name = text
            .split("name = \"")
            .nth(1)
            .and_then(|it| it.split('"').next());
        let lines = text
            .lines()
            .skip_while(|it| *it != "[dependencies]")
            .skip(1);
        for line in lines.take_while(|it| !it.starts_with('[')) {
            let pair = name.zip(line.split(['.', ' ']).next());
            edges.extend(pair.map(|(from, to)| (from.to_owned(), to.to_owned())));
        }
    }
    let (runner, leader, allocator) = ("caprock-job-runner", "caprock-leader", "caprock-allocator");
    for (reader, banned) in [
        ("caprock-jobs", &[runner, leader, allocator][..]),
        ("caprock-job-file", &[runner, leader, allocator]),
        ("caprock-health", &[runner]),
        ("caprock-marathon", &[runner]),
        ("caprock-master-state", &[runner, "caprock-gateway"]),
        (runner, &[leader]),
        ("caprock-gateway", &[leader, "caprock-raft-store"]),
    ] {
        let needed = reachable(&edges, reader);
        assert!(needed.contains("caprock-model"), "{reader} was not read");
        let found = banned.iter().find(|it| needed.contains(**it));
        assert_eq!(found, None, "a dependency of {reader}");
    }
}

/// Paths have to name a module, because a re-export of the crate's root would hide a cycle.
#[test]
fn top_level_modules_of_the_job_crates_have_no_import_cycle() {
    let (sources, mut problems) = (sources(), Vec::new());
    for directory in ["core/jobs/src/", "core/job-runner/src/"] {
        let mut edges = BTreeSet::new();
        for (path, text) in sources.iter().filter(|(path, _)| !is_test(path)) {
            let Some(relative) = path.strip_prefix(directory) else {
                continue;
            };
            let from = relative.split(['/', '.']).next().unwrap_or_default();
            let to_root = "super::".repeat(relative.split('/').count());
            for (number, line) in product_lines(text) {
                let code = line.split("//").next().unwrap_or_default();
                for rest in code.replace(&to_root, "crate::").split("crate::").skip(1) {
                    let mut words = rest.split(|it: char| !it.is_alphanumeric() && it != '_');
                    let to = words.next().unwrap_or_default();
                    if !root().join(format!("{directory}{to}.rs")).exists() {
                        problems.push(format!("{path}:{number} names no module"));
                    } else if to != from {
                        edges.insert((from.to_owned(), to.to_owned()));
                    }
                }
            }
        }
        assert!(!edges.is_empty(), "no import was found in {directory}");
        for (from, to) in &edges {
            if reachable(&edges, to).contains(from.as_str()) {
                problems.push(format!("{directory}{from} imports {to}, in a cycle"));
            }
        }
    }
    assert_none(&problems, "imports between top-level modules");
}

#[test]
fn only_the_raft_store_uses_openraft() {
    let names = |(path, text): &(String, String)| {
        let outside = !path.starts_with("raft-store/") && !path.starts_with("tests/");
        (outside && text.contains("openraft::")).then(|| path.clone())
    };
    assert_none(
        &sources().iter().filter_map(names).collect::<Vec<_>>(),
        "openraft outside",
    );
}

/// A build of the workspace enables these features for every crate, but a package has none of them.
/// `script/lint/rust` checks the crates that declare them.
#[test]
fn binary_uses_no_module_that_only_a_feature_of_tests_provides() {
    let modules = [
        ("caprock-images", "testing"),
        ("caprock-raft-store", "simulation"),
    ];
    let mut problems = Vec::new();
    for path in files().iter().filter(|it| it.ends_with("/Cargo.toml")) {
        let text = read(path);
        let enabled = text.lines().filter_map(|it| it.split_once(" = { "));
        for (name, _) in enabled.filter(|it| it.1.contains("features")) {
            if name.starts_with("caprock-") && modules.iter().all(|it| it.0 != name) {
                problems.push(format!("{path}: list {name} here and in script/lint/rust"));
            }
        }
    }
    for (path, text) in sources() {
        if is_test(&path) || path.starts_with("chaos/") || path.starts_with("bench/load/") {
            continue;
        }
        let code: String = product_lines(&text).iter().map(|it| it.1).collect();
        for (name, module) in modules {
            let prefix = format!("{}::", name.replace('-', "_"));
            let rests = code.split(&prefix).skip(1);
            let mut paths = rests.filter_map(|rest| rest.split([';', '(']).next());
            if paths.any(|it| it.contains(module)) {
                problems.push(format!("{path} uses {prefix}{module}"));
            }
        }
    }
    assert_none(&problems, "features of tests");
}

/// The authenticator trusts a `Bearer`, and the crate that verifies tokens has to create it.
#[test]
fn only_the_verifier_of_tokens_creates_a_bearer() {
    let allowed = [
        "master/access/src/authenticator.rs",
        "master/keys/src/bearer.rs",
    ];
    let creates = |(path, text): &(String, String)| {
        let outside = path.starts_with("master/") && !allowed.contains(&path.as_str());
        (outside && text.replace("Bearer {token", "").contains("Bearer {")).then(|| path.clone())
    };
    assert_none(
        &sources().iter().filter_map(creates).collect::<Vec<_>>(),
        "a Bearer is created in",
    );
}

/// Returns the lines of product code that match. The simulators' oracles are left out, because
/// they are deliberately independent of the product.
fn product_code_where(matches: impl Fn(&str, &str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for (path, text) in sources() {
        if is_test(&path) || path.starts_with("chaos/") {
            continue;
        }
        for (number, line) in product_lines(&text) {
            if !line.trim_start().starts_with("//") && matches(&path, line) {
                found.push(format!("{path}:{number}"));
            }
        }
    }
    found
}

#[test]
fn only_the_contract_of_a_job_task_spells_its_names_and_splits_its_ids() {
    let is_contract = |path: &str| {
        let name = path.strip_prefix("core/model/src/");
        name.is_some_and(|it| it.starts_with("job_task/") || ["exit.rs", "team.rs"].contains(&it))
    };
    let mut contract = sources();
    contract.retain(|(path, _)| is_contract(path));
    let mut names = names_between(&contract, ": &str = ", ';');
    names.retain(|it| it.to_lowercase().contains("caprock"));
    assert!(names.contains("\"caprock_job_version\""), "{names:?}");
    let splits_id = |line: &str| {
        let (receiver, arguments) = line.split_once("split").unwrap_or_default();
        let mut words = receiver.split(|c: char| !c.is_alphanumeric());
        arguments.contains("'.')") && words.any(|it| ["id", "task", "sidecar"].contains(&it))
    };
    assert!(splits_id("let job = task.id.rsplit('.').nth(2);"));
    let problems = product_code_where(|path, line| {
        let spells = line.contains('"') && names.iter().any(|it| line.contains(it));
        !is_contract(path) && (spells || splits_id(line) || line.contains("\"jobs.{"))
    });
    assert_none(&problems, "use caprock_model::job_task in");
}

#[test]
fn job_runner_is_a_special_framework_only_in_the_listed_places() {
    let allowed = [
        // Subscription, and the name and lifetime of the framework.
        "core/discovery/src/holders.rs",
        "core/leader/src/agents/impostors.rs",
        "core/leader/src/frameworks/",
        "core/leader/src/input.rs",
        "core/registry/src/quarantine",
        "master/driver/src/jobs/session.rs",
        "master/own-api/src/console/effects.rs",
        // The runner is no scheduler that connects, so it needs no opening and no password.
        "core/registry/src/closing.rs",
        "core/registry/src/openings.rs",
        "core/registry/src/settings/in_use.rs",
        // Reported tasks that are not in the log, so the registry has no JobTask for them.
        "core/leader/src/agents/attach.rs",
        // Lists, whose tasks and statuses are not in the log yet, or no longer.
        "core/leader/src/offers/accept/plan.rs",
        "core/leader/src/tasks/forward.rs",
        "core/leader/src/tasks/updates.rs",
        "core/registry/src/apply/task.rs",
        "core/registry/src/lists.rs",
        "master/mesos-api/src/operator/events.rs",
        // Claims and allocation.
        "core/explain/",
        "core/leader/src/allocate/",
        "core/leader/src/claims/",
        "core/leader/src/limits.rs",
        "master/own-api/src/console/status.rs",
        // Decoding, of tasks and of their references to secrets.
        "core/agent/src/framework.rs",
        "core/registry/src/framework.rs",
        "core/registry/src/job_tasks.rs",
        "master/keys/src/secrets/grpc.rs",
    ];
    let problems = product_code_where(|path, line| {
        line.contains("is_job_runner") && !allowed.iter().any(|it| path.starts_with(it))
    });
    assert_none(&problems, "ask for the task's JobTask instead");
}

/// Returns the rows of the two tables in docs/internals/specification.md: the guarantees, and the
/// deliberate faults that were shown to violate each.
fn specification() -> (Vec<String>, Vec<String>) {
    let path = root().join("docs/internals/specification.md");
    let text = std::fs::read_to_string(path).expect("the specification");
    let title = "## How each was seen to fail";
    let (promises, failures) = text.split_once(title).expect("both tables");
    let rows = |table: &str| {
        let is_row = |line: &&str| line.starts_with("| ") && line.as_bytes()[2].is_ascii_digit();
        table
            .lines()
            .filter(is_row)
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    (rows(promises), rows(failures))
}

/// `script/chaos/broken-promises` runs the deliberate faults that the second table lists.
#[test]
fn every_promise_can_be_broken_on_purpose() {
    let (promises, failures) = specification();
    let mut code = sources();
    code.retain(|(path, _)| !is_test(path));
    let faults = names_between(&code, "Fault::", ')');
    let cells = |row: &str| {
        row.split('|')
            .map(|c| c.trim().to_owned())
            .collect::<Vec<_>>()
    };
    let mut problems = Vec::new();
    for promise in promises.iter().map(|row| cells(row)) {
        let number = &promise[1];
        let Some(failure) = failures.iter().map(|r| cells(r)).find(|r| r[1] == *number) else {
            problems.push(format!("promise {number} was never broken"));
            continue;
        };
        let (fault, test) = (failure[3].replace('`', ""), &failure[4]);
        if !promise[3].contains(test.as_str()) {
            problems.push(format!("promise {number} does not name {test}"));
        }
        if !faults.contains(fault.as_str()) {
            problems.push(format!("promise {number}: nothing makes the fault {fault}"));
        }
    }
    assert_none(&problems, "promises that cannot be broken on purpose");
}

#[test]
fn every_promise_names_tests_that_exist() {
    let (promises, _) = specification();
    let sources = sources();
    let functions = functions(&sources);
    let mut problems = Vec::new();
    for promise in &promises {
        let guards = promise.split('|').nth(3).unwrap_or_default();
        let names: Vec<&str> = guards.split('`').skip(1).step_by(2).collect();
        if names.is_empty() {
            problems.push(format!("no test: {promise}"));
        }
        problems.extend(
            names
                .iter()
                .filter(|n| !functions.contains(*n))
                .map(|n| format!("no such test: {n}")),
        );
    }
    assert_none(&problems, "promises without tests");
}

/// Operators follow an upgrade by the reported version, so a later build must not look like a
/// release.
#[test]
fn version_is_newer_than_every_release() {
    let numbers = |version: &str| -> Option<Vec<u32>> {
        version.split('.').map(|part| part.parse().ok()).collect()
    };
    let page = include_str!("../../docs/internals/formats.md");
    let introduction = page.split("\n## ").next().expect("an introduction");
    let rows = introduction.lines();
    let releases = rows.filter_map(|row| numbers(row.split('|').nth(1)?.trim()));
    let newest = releases.max().expect("a table of releases");
    let own = numbers(env!("CARGO_PKG_VERSION")).expect("a numeric version");
    assert!(own > newest, "raise the version {own:?} above {newest:?}");
}
