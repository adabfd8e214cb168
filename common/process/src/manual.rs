//! Finds the manual that the packages install beside the binary.

use std::path::Path;

/// Returns the installed file of a page such as `docs/operating/teams.md`. Without a package, it
/// returns that path, which is the page's place in the source code.
pub fn locate(page: &str) -> String {
    let binary = std::env::current_exe().ok();
    let installed = binary.and_then(|binary| installed_with(&binary, page));
    installed.unwrap_or_else(|| page.to_owned())
}

fn installed_with(binary: &Path, page: &str) -> Option<String> {
    let prefix = binary.parent()?.parent()?;
    let file = prefix.join("share/doc/caprock").join(page);
    file.is_file().then(|| file.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_is_found_under_the_prefix_of_the_binary() {
        let prefix = tempfile::tempdir().unwrap();
        let binary = prefix.path().join("bin/caprock");
        let file = prefix.path().join("share/doc/caprock/docs/tutorial.md");
        assert_eq!(installed_with(&binary, "docs/tutorial.md"), None);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(&file, "# Tutorial").unwrap();
        let found = installed_with(&binary, "docs/tutorial.md");
        assert_eq!(found.as_deref(), file.to_str());
    }
}
