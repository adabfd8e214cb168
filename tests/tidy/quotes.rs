//! Every message that the manual quotes for troubleshooting exists in the code, so that a user who
//! searches the manual for an error finds it. Every figure that the README quotes was measured.

use std::path::{Path, PathBuf};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the workspace")
}

/// Returns the files with this extension and their content, except for tests.
fn files(extension: &str) -> Vec<(PathBuf, String)> {
    let (mut found, mut directories) = (Vec::new(), vec![root().to_owned()]);
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).expect("a readable directory") {
            let path = entry.expect("a readable entry").path();
            let name = path.file_stem().unwrap_or_default().to_string_lossy();
            if name.starts_with('.') || ["target", "tests", "node_modules"].contains(&&*name) {
                continue;
            }
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|found| found == extension) {
                let text = std::fs::read_to_string(&path).expect("a readable file");
                found.push((path, text));
            }
        }
    }
    found
}

/// Returns the product's code without comments, and with continued string literals joined.
fn code() -> String {
    let mut code = String::new();
    for (_, text) in files("rs") {
        let product = text.split("#[cfg(test)]\nmod tests {").next();
        for line in product.unwrap_or_default().lines().map(str::trim_start) {
            match line.strip_suffix('\\') {
                _ if line.starts_with("//") => {}
                Some(continued) => code += continued,
                None => code.extend([line, "\n"]),
            }
        }
    }
    code
}

/// Returns the first cells of tables headed "Message | Cause", and the code spans that make up the
/// bold start of a paragraph.
fn quoted_messages(page: &str) -> Vec<&str> {
    let (mut messages, mut in_table) = (Vec::new(), false);
    for line in page.lines() {
        in_table = line.starts_with("| Message | Cause") || in_table && line.starts_with('|');
        let quoted = match line.strip_prefix("| `") {
            Some(row) if in_table => row.split_once('`'),
            _ => line
                .strip_prefix("**`")
                .and_then(|rest| rest.split_once("`.**")),
        };
        messages.extend(quoted.map(|(message, _)| message));
    }
    messages
}

/// Returns the parts of a message that are not in the code. `...` stands for a variable part, and a
/// colon can join an error to its cause.
fn missing_parts<'a>(message: &'a str, code: &str) -> Vec<&'a str> {
    let parts = message.split("...").flat_map(|part| part.split(": "));
    let parts = parts.map(|part| part.trim_matches([' ', '\'', ':', '[', ']', ',']));
    parts.filter(|part| !code.contains(part)).collect()
}

#[test]
fn quoted_messages_exist() {
    let code = code();
    let (mut checked, mut missing) = (0, Vec::new());
    for (page, text) in files("md") {
        for message in quoted_messages(&text) {
            checked += 1;
            for part in missing_parts(message, &code) {
                missing.push(format!("{}: {part}", page.display()));
            }
        }
    }
    assert!(checked > 30, "only {checked} messages were found");
    assert!(
        missing.is_empty(),
        "no message contains:\n{}",
        missing.join("\n")
    );
}

#[test]
fn outdated_message_is_detected() {
    let page = "| Message | Cause |\n|---|---|\n| `plugin '...': it hangs` | `x` |\n\n| `y` |";
    let messages = quoted_messages(page);
    assert_eq!(messages, ["plugin '...': it hangs"]);
    let code = "plugin '{name}': timed out";
    assert_eq!(missing_parts(messages[0], code), ["it hangs"]);
}

/// The README's figures: the words around each, and its row and column in performance.md.
const FIGURES: [(&str, &str, usize); 7] = [
    ("starts after [{} ms]", "power-off to the first job", 1),
    ("job starts in {} ms,", "second submission", 1),
    ("Ray needs {} ms.", "second submission", 2),
    (
        "runs {} per second, confined",
        "1,000 `true` commands of a team",
        1,
    ),
    (
        "and HyperQueue runs {}.",
        "1,000 `true` commands of a team",
        2,
    ),
    (
        "commands of 100 ms, Caprock runs {} and",
        "320 commands of 100 ms",
        1,
    ),
    ("HyperQueue {}.", "320 commands of 100 ms", 2),
];

#[test]
fn readme_figures_are_the_measured_ones() {
    let read = |page| std::fs::read_to_string(root().join(page)).expect("a readable page");
    let measurements = read("docs/reference/performance.md");
    let mut readme = Vec::from_iter(read("README.md").split_whitespace()).join(" ");
    for (words, row, column) in FIGURES {
        let mut rows = measurements.lines().filter_map(|it| it.strip_prefix("| "));
        let row = rows.find(|it| it.starts_with(row)).expect(row);
        let cell = row.split('|').nth(column).expect("the column");
        let number = cell.split_whitespace().next().expect("a figure");
        let claim = words.replace("{}", number.trim_end_matches(".0"));
        assert!(readme.contains(&claim), "the README lacks '{claim}'");
        readme = readme.replace(&claim, "");
    }
    let units = [
        " ms",
        " MB",
        " seconds",
        " a second,",
        " a second.",
        " per second",
        " times as ",
    ];
    for unit in units {
        assert!(!readme.contains(unit), "FIGURES lacks a figure in '{unit}'");
    }
}
