//! The signals that a job can name.

use caprock_model::Invalid;

const SIGNALS: [&str; 8] = [
    "SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2", "SIGWINCH", "SIGPWR",
];

/// Returns the full name of a stop signal, which may be written in lower case and without `SIG`.
pub fn signal_name(text: &str) -> Result<&'static str, Invalid> {
    let upper = text.to_ascii_uppercase();
    let short = upper.strip_prefix("SIG").unwrap_or(&upper);
    let found = SIGNALS.into_iter().find(|name| name[3..] == *short);
    let invalid = || format!("invalid signal '{text}': use one of {}", SIGNALS.join(", "));
    Ok(found.ok_or_else(invalid)?)
}
