//! Every link between pages of the manual, and every page that the code names, exists.

use std::path::{Path, PathBuf};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the workspace")
}

/// Returns the text files of the repository with their content.
fn files() -> Vec<(PathBuf, String)> {
    let (mut found, mut directories) = (Vec::new(), vec![root().to_owned()]);
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).expect("a readable directory") {
            let entry = entry.expect("a readable entry");
            let (name, path) = (entry.file_name(), entry.path());
            if name.as_encoded_bytes().starts_with(b".") || name == "target" {
                continue;
            }
            if path.is_dir() {
                directories.push(path);
            } else if let Ok(text) = std::fs::read_to_string(&path) {
                found.push((path, text));
            }
        }
    }
    found
}

/// Returns the lines of a page outside its code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    page.split("```").step_by(2).flat_map(str::lines)
}

/// Returns the anchor that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let text = heading
        .trim_start_matches('#')
        .trim()
        .to_lowercase()
        .replace(' ', "-");
    text.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
}

fn exists(page: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        file => page.with_file_name(file),
    };
    if fragment.is_empty() || fragment.starts_with(":~:") {
        return target.exists();
    }
    let text = std::fs::read_to_string(target).unwrap_or_default();
    prose(&text).any(|line| line.starts_with('#') && anchor(line) == fragment)
}

#[test]
fn links_between_pages_resolve() {
    let (mut checked, mut broken) = (0, Vec::new());
    for (page, text) in files() {
        if page.extension().is_none_or(|extension| extension != "md") {
            continue;
        }
        let links = prose(&text).flat_map(|line| line.split("](").skip(1));
        let links = links.filter_map(|rest| Some(rest.split_once(')')?.0));
        for link in links.filter(|link| !link.contains("://")) {
            checked += 1;
            if !exists(&page, link) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(checked > 50, "only {checked} links were found");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn pages_named_in_help_texts_and_comments_exist() {
    let mut missing = Vec::new();
    for (file, text) in files() {
        if !text.contains("docs/") {
            continue;
        }
        // Comments also cite the manual of Mesos.
        let mut parts = text.split("(Mesos:");
        let first = parts.next();
        let rest = parts.filter_map(|part| Some(part.split_once(')')?.1));
        let text: String = first.into_iter().chain(rest).collect();
        let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"/._-".contains(c);
        let lines = text.lines().filter(|line| line.contains("docs/"));
        let words = lines.flat_map(|line| line.split(is_separator));
        let pages = words.map(|word| word.trim_end_matches('.'));
        for page in pages.filter(|word| word.starts_with("docs/") && word.ends_with(".md")) {
            if !root().join(page).exists() {
                missing.push(format!("{}: {page}", file.display()));
            }
        }
    }
    assert!(missing.is_empty(), "missing pages:\n{}", missing.join("\n"));
}
