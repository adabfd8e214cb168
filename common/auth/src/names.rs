//! The names that only a token can prove. No password or certificate stands for one of them, so a
//! provider cannot name a local principal, nor the reverse.

pub use caprock_access::GROUP;

/// The prefix of a person's name at the OpenID Connect provider.
pub const PERSON: &str = "oidc:";
/// The prefix of a CI pipeline.
pub const PIPELINE: &str = "ci:";

/// Returns whether a name has one of these prefixes.
pub fn is_external(name: &str) -> bool {
    let mut prefixes = [PERSON, GROUP, PIPELINE].into_iter();
    prefixes.any(|prefix| name.starts_with(prefix))
}
