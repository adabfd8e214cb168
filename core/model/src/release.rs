//! The releases whose running processes this one works with.

/// The previous release, which is the oldest one that masters and agents may run.
pub const PREVIOUS: &str = "0.9.0";

/// Returns whether a version is [`PREVIOUS`] or a later one. Only its first two numbers count.
pub fn is_supported(version: &str) -> bool {
    numbers(version).ge(numbers(PREVIOUS))
}

fn numbers(version: &str) -> impl Iterator<Item = u32> {
    version.split('.').take(2).map_while(|it| it.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        for version in [PREVIOUS, "0.10.0", "0.100.0 (confines=0)", "10.0.0"] {
            assert!(is_supported(version), "{version}");
        }
        for version in ["0.8.9", "0.1.0", "unknown", ""] {
            assert!(!is_supported(version), "{version}");
        }
    }
}
