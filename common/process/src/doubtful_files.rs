//! Mistakes in a server's files that leave them usable, such as a repeated key.
//!
//! A server starts with such a file, because an upgrade or a reboot must not stop it, and reports
//! the file to the health verdict. A reload refuses it, because the previous content is at hand.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The mistakes in the files that this process uses, by flag.
static MISTAKES: Mutex<BTreeMap<String, Vec<String>>> = Mutex::new(BTreeMap::new());

/// The mistakes for which a reload has refused a file.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Doubtful(String);

/// Records the mistakes in a flag's file in the place of its earlier ones, and logs those that are
/// new.
pub fn tolerate(flag: &str, mistakes: &[String]) {
    let mut all = MISTAKES.lock();
    let known = all.remove(flag).unwrap_or_default();
    for mistake in mistakes.iter().filter(|it| !known.contains(it)) {
        log(flag, mistake);
    }
    if !mistakes.is_empty() {
        all.insert(flag.to_owned(), mistakes.to_vec());
    }
}

/// Fails if a file that is being reloaded has mistakes.
pub fn refuse(mistakes: &[String]) -> Result<(), Doubtful> {
    match mistakes.is_empty() {
        true => Ok(()),
        false => Err(Doubtful(mistakes.join("; "))),
    }
}

/// Returns the flags whose files have mistakes. Those stay in the log, because they quote the file.
pub fn flags() -> Vec<String> {
    MISTAKES.lock().keys().cloned().collect()
}

/// Logs the mistakes so far. The command line is parsed before there is a log.
pub fn log_all() {
    for (flag, mistakes) in &*MISTAKES.lock() {
        for mistake in mistakes {
            log(flag, mistake);
        }
    }
}

fn log(flag: &str, mistake: &str) {
    tracing::warn!(flag, mistake, "using a file despite a mistake");
}
