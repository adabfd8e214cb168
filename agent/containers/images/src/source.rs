//! The source of images: `--docker-registry`.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::error::SourceError;

use crate::name::{self, DOCKER_HUB};

/// The registry for names without one, or a local path that provides all images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    Registry(DefaultRegistry),
    /// An OCI layout or archive from `docker save` or `skopeo`, or a directory of them.
    Path(PathBuf),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefaultRegistry {
    /// The host and optional port.
    pub host: String,
    /// Whether it was given with `http://`, which allows plaintext.
    pub plain_http: bool,
    /// A prefix for all repository names, as some mirrors need.
    pub prefix: String,
}

impl Default for Source {
    fn default() -> Self {
        Self::Registry(DefaultRegistry {
            host: DOCKER_HUB.to_owned(),
            plain_http: false,
            prefix: String::new(),
        })
    }
}

impl FromStr for Source {
    type Err = SourceError;

    fn from_str(text: &str) -> Result<Self, SourceError> {
        let text = text.trim();
        let path = text.strip_prefix("file://").unwrap_or(text);
        if Path::new(path).is_absolute() {
            return Ok(Self::Path(path.into()));
        }
        let (scheme, address) = text.split_once("://").unwrap_or(("https", text));
        let plain_http = match scheme.to_ascii_lowercase().as_str() {
            "https" => false,
            "http" => true,
            "hdfs" => return Err(SourceError::Hdfs(text.into())),
            _ => return Err(SourceError::Scheme(text.into())),
        };
        let (host, path) = address.split_once('/').unwrap_or((address, ""));
        // Users often include the API path.
        let path = path.trim_matches('/');
        let prefix = match path {
            "v1" | "v2" => "",
            path => path.strip_prefix("v2/").unwrap_or(path),
        };
        // Validate the host and the prefix as part of an image name.
        let example = if prefix.is_empty() { "x" } else { prefix };
        let with_port = if host.contains(['.', ':']) {
            host.to_owned()
        } else {
            format!("{host}:{}", if plain_http { 80 } else { 443 })
        };
        format!("{with_port}/{example}")
            .parse::<name::Name>()
            .map_err(|source| SourceError::Invalid {
                value: text.into(),
                source,
            })?;
        Ok(Self::Registry(DefaultRegistry {
            host: name::normalize_registry(host),
            plain_http,
            prefix: prefix.to_owned(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registry(host: &str, plain_http: bool, prefix: &str) -> Source {
        Source::Registry(DefaultRegistry {
            host: host.into(),
            plain_http,
            prefix: prefix.into(),
        })
    }

    #[test]
    fn registries_and_paths_are_parsed() {
        let cases = [
            ("https://registry-1.docker.io", Source::default()),
            ("docker.io", Source::default()),
            ("https://index.docker.io/v1/", Source::default()),
            ("http://h:5000/", registry("h:5000", true, "")),
            ("https://H.com/v2/", registry("h.com", false, "")),
            ("registry", registry("registry", false, "")),
            ("https://h.com/hub", registry("h.com", false, "hub")),
            ("/srv/images", Source::Path("/srv/images".into())),
            ("file:///srv/x.tar", Source::Path("/srv/x.tar".into())),
        ];
        for (text, expected) in cases {
            assert_eq!(text.parse::<Source>().unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn invalid_sources_are_rejected() {
        for (text, cause) in [
            ("hdfs://h:8020/images", "HDFS"),
            ("ftp://h/x", "neither"),
            ("images/docker save", "' '"),
            ("", "absolute path"),
        ] {
            let error = text.parse::<Source>().expect_err(text).to_string();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
