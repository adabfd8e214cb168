//! Reads the ACL file of `--acls`. Its rules are in `caprock-access`.

use caprock_access::unknown_keys;
pub use caprock_access::{
    Action, Common, Denial, Groups, Owner, Rights, permissions_name, permissions_named, reference,
};
use caprock_process::doubtful_files::{self, Doubtful};
use caprock_process::{json_keys, source};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Why a value of `--acls` cannot be used. The messages include their causes, so those are not
/// also sources, which a report of the whole chain would print again.
#[derive(Debug, thiserror::Error)]
pub enum BadAcls {
    #[error("cannot read --acls: {0}")]
    Unreadable(std::io::Error),
    #[error("invalid --acls: {0}")]
    Json(serde_json::Error),
    #[error(r#"invalid --acls: the file is empty; write {{"permissive": true}} for no rules"#)]
    Empty,
    #[error(
        "invalid --acls: the file has neither 'role_bindings' nor 'permissive', so it would allow \
         everything that it does not mention: name the administrators in 'role_bindings', or add \
         \"permissive\": true if that is intended"
    )]
    Undecided,
    #[error("invalid --acls: {0}")]
    Doubtful(Doubtful),
}

/// Reads the ACLs that the flag names. Without the flag there are none.
pub fn read<T: DeserializeOwned + Default>(flag: Option<&str>) -> Result<T, BadAcls> {
    let (acls, mistakes) = with_mistakes(flag)?;
    doubtful_files::tolerate("--acls", &mistakes);
    Ok(acls)
}

/// Reads the ACLs again. A misspelled or repeated key is an error here, because it could lift all
/// restrictions while the previous rules are still at hand.
pub fn reload<T: DeserializeOwned + Default>(flag: Option<&str>) -> Result<T, BadAcls> {
    let (acls, mistakes) = with_mistakes(flag)?;
    doubtful_files::refuse(&mistakes).map_err(BadAcls::Doubtful)?;
    Ok(acls)
}

fn with_mistakes<T: DeserializeOwned + Default>(
    flag: Option<&str>,
) -> Result<(T, Vec<String>), BadAcls> {
    let Some(value) = flag else {
        return Ok((T::default(), Vec::new()));
    };
    let text = source::read(value).map_err(BadAcls::Unreadable)?;
    let mistakes = mistakes_in(&text)?;
    let acls = serde_json::from_str(&text).map_err(BadAcls::Json)?;
    Ok((acls, mistakes))
}

/// Refuses a reload that would allow everything by an omission. A file that is
/// [undecided](Common::is_undecided) already can still be changed, for example to end an access.
pub fn check_reload(was_undecided: bool, is_undecided: bool) -> Result<(), BadAcls> {
    if is_undecided && !was_undecided {
        return Err(BadAcls::Undecided);
    }
    Ok(())
}

/// Describes the parts of an ACL file that its parser would ignore.
pub fn mistakes_in(text: &str) -> Result<Vec<String>, BadAcls> {
    if text.trim().is_empty() {
        return Err(BadAcls::Empty);
    }
    let unknown = unknown_keys(text).map_err(BadAcls::Json)?.into_iter();
    let mut mistakes = json_keys::repeated(text);
    mistakes.extend(unknown.map(|key| format!("unknown key '{key}'; correct or remove it")));
    let file: Value = serde_json::from_str(text).map_err(BadAcls::Json)?;
    for action in Action::ALL {
        let entries = file[action.name()].as_array().into_iter().flatten();
        for (index, entry) in entries.enumerate() {
            let place = |text: String| format!("{action}, entry {}: {text}", index + 1);
            mistakes.extend(ignored_in(entry).map(place));
        }
    }
    Ok(mistakes)
}

/// Describes a part of an entry that the parser ignores. With `value` for `values`, a ban would
/// match nobody.
fn ignored_in(entry: &Value) -> Option<String> {
    let sides = entry.as_object()?;
    if sides.len() > 2 {
        return Some("it takes only 'principals' and its action's objects".to_owned());
    }
    sides.iter().find_map(|(side, entity)| {
        let mut keys = entity.as_object()?.keys();
        if let Some(key) = keys.find(|key| !matches!(key.as_str(), "type" | "values")) {
            return Some(format!("'{side}' takes 'type' or 'values', not '{key}'"));
        }
        let is_for_all = matches!(entity["type"].as_str(), Some("ANY" | "NONE"));
        let is_ignored = is_for_all && entity["values"].get(0).is_some();
        is_ignored.then(|| format!("the 'type' of '{side}' overrides its 'values'; remove one"))
    })
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use super::*;

    fn pages(path: &Path) -> Vec<PathBuf> {
        match path.read_dir() {
            Ok(entries) => entries.flat_map(|it| pages(&it.unwrap().path())).collect(),
            Err(_) if path.extension().is_some_and(|it| it == "md") => vec![path.to_owned()],
            Err(_) => Vec::new(),
        }
    }

    /// Returns the JSON objects in a page that have a key of ACL files, also those in commands.
    fn acl_files(page: &str) -> Vec<String> {
        let is_key = |key: &String| {
            ["role_bindings", "permissive"].contains(&key.as_str())
                || Action::ALL.iter().any(|it| it.name() == key)
        };
        let objects = page.match_indices('{').filter_map(|(at, _)| {
            let values = serde_json::Deserializer::from_str(&page[at..]);
            values.into_iter::<Value>().next()?.ok()
        });
        let files = objects.filter(|it| it.as_object().unwrap().keys().any(is_key));
        files.map(|it| it.to_string()).collect()
    }

    #[test]
    fn acl_files_of_the_manual_give_nothing_to_a_login_without_rights() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let pages = ["docs", "examples"]
            .map(|it| pages(&root.join(it)))
            .concat();
        let pages = pages.iter().map(|it| std::fs::read_to_string(it).unwrap());
        let files = Vec::from_iter(pages.flat_map(|page| acl_files(&page)));
        assert!(files.len() >= 3, "{files:?}");
        for file in files {
            let rules = reload::<Common>(Some(&file)).unwrap();
            assert!(!rules.is_undecided(), "{file}");
            // A priority is of no use to a login that may run no job.
            let actions = Action::ALL
                .iter()
                .filter(|it| **it != Action::UsePriorities);
            for &action in actions {
                for who in [None, Some("stranger"), Some("oidc:stranger")] {
                    let objects = [None, who, Some("root"), Some("/metrics")];
                    let is_allowed = rules.allows_some(action, who)
                        || objects.iter().any(|it| rules.allows(action, who, *it));
                    assert!(!is_allowed, "{who:?} may {action} under {file}");
                }
            }
        }
    }

    #[test]
    fn ignored_part_of_an_entry_is_refused_by_a_reload() {
        for (users, is_accepted) in [
            (r#"{"type": "SOME", "values": ["root"]}"#, true),
            (r#"{"type": "ANY", "values": []}"#, true),
            (r#"{"value": ["root"]}"#, false),
            (r#"{"type": "ANY", "values": ["nobody"]}"#, false),
            (r#"{"type": "ANY"}, "roles": {"values": ["a"]}"#, false),
        ] {
            let file = r#"{"run_tasks": [{"principals": {"type": "NONE"}, "users": USERS}]}"#;
            let file = file.replace("USERS", users);
            assert!(read::<Common>(Some(&file)).is_ok(), "{users}");
            assert_eq!(
                reload::<Common>(Some(&file)).is_ok(),
                is_accepted,
                "{users}"
            );
        }
    }

    #[test]
    fn cause_is_reported_once() {
        for flag in [r#"{"run_task": []}"#, "{", "/dev/null/acls"] {
            let error = reload::<Common>(Some(flag)).unwrap_err();
            assert!(std::error::Error::source(&error).is_none(), "{error}");
        }
    }

    #[test]
    fn empty_file_is_refused() {
        let empty = read::<Common>(Some("/dev/null"));
        assert!(matches!(empty, Err(BadAcls::Empty)));
    }

    #[test]
    fn misspelled_key_is_refused_by_a_reload() {
        let misspelled = Some(r#"{"role_binding": []}"#);
        assert!(read::<Common>(misspelled).is_ok());
        let error = reload::<Common>(misspelled).unwrap_err().to_string();
        assert!(error.contains("'role_binding'"), "{error}");
    }
}
