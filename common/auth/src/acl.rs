//! Reads the ACL file of `--acls`. Its rules are in `caprock-access`.

pub use caprock_access::*;
use caprock_process::source;
use serde::de::DeserializeOwned;

/// Why a value of `--acls` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BadAcls {
    #[error("cannot read --acls: {0}")]
    Unreadable(#[from] std::io::Error),
    #[error("invalid --acls: {0}")]
    Json(#[from] serde_json::Error),
    #[error("invalid --acls: the file is empty; write {{}} for no rules")]
    Empty,
    #[error("invalid --acls: unknown key '{0}'; correct or remove it")]
    Unknown(String),
}

/// Reads the ACLs that the flag names. Without the flag there are none.
pub fn read<T: DeserializeOwned + Default>(flag: Option<&str>) -> Result<T, BadAcls> {
    read_with(flag, |name| {
        tracing::warn!(name, "ignoring an unknown action in --acls");
        Ok(())
    })
}

/// Reads the ACLs again. A misspelled key is an error here, because it could lift all restrictions
/// while the previous rules are still at hand.
pub fn reload<T: DeserializeOwned + Default>(flag: Option<&str>) -> Result<T, BadAcls> {
    read_with(flag, |name| Err(BadAcls::Unknown(name)))
}

fn read_with<T: DeserializeOwned + Default>(
    flag: Option<&str>,
    on_unknown: fn(String) -> Result<(), BadAcls>,
) -> Result<T, BadAcls> {
    let Some(value) = flag else {
        return Ok(T::default());
    };
    let text = source::read(value)?;
    if text.trim().is_empty() {
        return Err(BadAcls::Empty);
    }
    unknown_keys(&text)?.into_iter().try_for_each(on_unknown)?;
    Ok(serde_json::from_str(&text)?)
}

#[cfg(test)]
mod tests {
    use super::*;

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
