//! Quotes text for a POSIX shell.
//!
//! The result becomes part of a job's command. Another form of quoting, such as that of `shlex`,
//! would make an unchanged job file replace the instances of its service.

/// Puts text in single quotes, so that the shell passes it on unchanged.
pub fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Like [`quote`], but leaves a word as it is if it has no special characters.
pub fn word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,+@".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        quote(text)
    }
}
