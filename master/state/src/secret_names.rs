//! Distinguishes the secrets of users from those that the masters store for themselves.

use caprock_jobs::spec::identity::Algorithm;
use caprock_jobs::spec::slurm::ENVIRONMENT_PREFIX;
use caprock_proto::caprock::registry::SecretRecord;
use caprock_registry::Registry;

/// The algorithms of the keys that sign tokens.
pub const ALGORITHMS: [Algorithm; 2] = [Algorithm::Es256, Algorithm::Rs256];

/// Returns the name of a secret. Users cannot set, delete or use it, because it is not a valid one.
pub fn secret_name(algorithm: Algorithm) -> &'static str {
    match algorithm {
        Algorithm::Es256 => "caprock:signing-keys",
        Algorithm::Rs256 => "caprock:rsa-signing-keys",
    }
}

/// Returns whether the secret with this name holds signing keys or a setting of the cluster.
pub fn is_internal(name: &str) -> bool {
    ALGORITHMS.into_iter().any(|it| secret_name(it) == name)
        || caprock_registry::settings::of_secret(name).is_some()
}

/// Returns whether a secret holds an environment.
pub fn is_environment(name: &str) -> bool {
    name.starts_with(ENVIRONMENT_PREFIX)
}

/// Returns the secrets that users have set.
pub fn of_users(registry: &Registry) -> impl Iterator<Item = &SecretRecord> {
    let secrets = registry.secrets();
    secrets.filter(|it| !is_internal(&it.name))
}

/// Returns the secrets of `caprock secret`, which are those of users without the environments.
pub fn named(registry: &Registry) -> impl Iterator<Item = &SecretRecord> {
    of_users(registry).filter(|it| !is_environment(&it.name))
}
