//! The version of this build, and build information if it was set at compile time.

use caprock_proto::mesos::v1::VersionInfo;
use serde_json::{Map, Value};

/// The Mesos API version that Caprock implements. Clients parse it as three numbers to select
/// features.
pub const MESOS_VERSION: &str = "1.11.0";
/// Caprock's own version.
pub const CAPROCK_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the response to GET_VERSION.
pub fn info() -> VersionInfo {
    VersionInfo {
        version: MESOS_VERSION.to_owned(),
        build_date: option_env!("CAPROCK_BUILD_DATE").map(str::to_owned),
        build_time: option_env!("CAPROCK_BUILD_TIME").and_then(|seconds| seconds.parse().ok()),
        build_user: option_env!("CAPROCK_BUILD_USER").map(str::to_owned),
        git_sha: option_env!("CAPROCK_GIT_SHA").map(str::to_owned),
        git_branch: None,
        git_tag: None,
    }
}

/// Returns the same information as fields of `/version` and `/state`, with Caprock's own version
/// added.
pub fn fields() -> Map<String, Value> {
    let info = info();
    let fields = [
        ("version", Some(info.version.into())),
        ("caprock_version", Some(CAPROCK_VERSION.into())),
        ("build_date", info.build_date.map(Into::into)),
        ("build_time", info.build_time.map(Into::into)),
        ("build_user", info.build_user.map(Into::into)),
        ("git_sha", info.git_sha.map(Into::into)),
    ];
    fields
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .collect()
}
