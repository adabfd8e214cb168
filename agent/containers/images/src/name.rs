//! Parses image names as `docker pull` does: `[REGISTRY[:PORT]/]REPOSITORY[:TAG][@DIGEST]`.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use oci_spec::image::Digest;

use crate::error::NameError;

/// Docker Hub's name in image references. Its server has a different name.
pub const DOCKER_HUB: &str = "docker.io";
/// Aliases of Docker Hub.
const ALSO_DOCKER_HUB: [&str; 4] = [
    "index.docker.io",
    "registry-1.docker.io",
    "registry.docker.io",
    "registry.hub.docker.com",
];
pub(crate) const DEFAULT_TAG: &str = "latest";
const MAX_TAG: usize = 128;
const MAX_REPOSITORY: usize = 255;

/// A syntactically valid image name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Name {
    /// The lower-case host and optional port, or `None` for the default registry.
    pub registry: Option<String>,
    pub repository: String,
    /// `None` if the name has only a digest.
    pub tag: Option<String>,
    pub digest: Option<Digest>,
}

impl Name {
    /// Returns the reference for registry requests: the digest, or else the tag.
    pub fn reference(&self) -> &str {
        match (&self.digest, &self.tag) {
            (Some(digest), _) => digest.as_ref(),
            (None, Some(tag)) => tag,
            (None, None) => DEFAULT_TAG,
        }
    }

    /// Returns the repository as a registry knows it: official images of Docker Hub are in
    /// `library/`.
    pub fn repository_at(&self, registry: &str) -> String {
        let official = registry == DOCKER_HUB && !self.repository.contains('/');
        let library = if official { "library/" } else { "" };
        format!("{library}{}", self.repository)
    }

    /// Returns whether both names refer to the same image.
    pub fn same(&self, other: &Self) -> bool {
        let registry = |name: &Self| name.registry.clone().unwrap_or_else(|| DOCKER_HUB.into());
        let (here, there) = (registry(self), registry(other));
        here == there
            && self.repository_at(&here) == other.repository_at(&there)
            && self.reference() == other.reference()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(registry) = &self.registry {
            write!(f, "{registry}/")?;
        }
        f.write_str(&self.repository)?;
        if let Some(tag) = &self.tag {
            write!(f, ":{tag}")?;
        }
        if let Some(digest) = &self.digest {
            write!(f, "@{digest}")?;
        }
        Ok(())
    }
}

impl FromStr for Name {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let text = text.trim();
        if let Some((scheme, rest)) = text.split_once("://") {
            return Err(NameError::Scheme {
                scheme: scheme.into(),
                rest: rest.into(),
            });
        }
        let (text, digest) = match text.split_once('@') {
            Some((rest, digest)) => (rest, Some(digest_of(digest)?)),
            None => (text, None),
        };
        // A colon before the last slash belongs to the port of a registry.
        let (path, tag) = match text.rsplit_once(':') {
            Some((path, tag)) if !tag.contains('/') => (path, Some(tag_of(tag)?)),
            _ => (text, None),
        };
        let (registry, repository) = match path.split_once('/') {
            Some((first, rest)) if first.contains(['.', ':']) || first == "localhost" => {
                (Some(registry_of(first)?), rest)
            }
            _ => (None, path),
        };
        check_repository(repository)?;
        let tag = match (tag, &digest) {
            (None, None) => Some(DEFAULT_TAG.to_owned()),
            (tag, _) => tag,
        };
        let mut repository = repository.to_owned();
        if registry.as_deref() == Some(DOCKER_HUB)
            && let Some(official) = repository.strip_prefix("library/")
            && !official.contains('/')
        {
            repository = official.to_owned();
        }
        Ok(Self {
            registry,
            repository,
            tag,
            digest,
        })
    }
}

/// Normalizes a registry name: lower case, and `docker.io` for Docker Hub.
pub fn normalize_registry(registry: &str) -> String {
    let registry = registry.to_ascii_lowercase();
    if ALSO_DOCKER_HUB.contains(&registry.as_str()) {
        return DOCKER_HUB.to_owned();
    }
    registry
}

fn digest_of(text: &str) -> Result<Digest, NameError> {
    let known = ["sha256:", "sha512:"].iter().any(|a| text.starts_with(a));
    if !known {
        return Err(NameError::DigestAlgorithm(text.into()));
    }
    Digest::from_str(text).map_err(|source| NameError::Digest {
        value: text.into(),
        source,
    })
}

fn tag_of(tag: &str) -> Result<String, NameError> {
    let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let fits = tag.starts_with(word) && tag.chars().all(|c| word(c) || c == '.' || c == '-');
    if tag.is_empty() {
        return Err(NameError::EmptyTag);
    }
    if !fits || tag.len() > MAX_TAG {
        return Err(NameError::Tag(tag.into()));
    }
    Ok(tag.to_owned())
}

fn registry_of(text: &str) -> Result<String, NameError> {
    let (host, port) = match text.rsplit_once(':') {
        // The colons of an IPv6 address are within its brackets.
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    if let Some(port) = port
        && !port.parse::<u16>().is_ok_and(|port| port > 0)
    {
        return Err(NameError::Port(port.into()));
    }
    let address = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    let fits = match address {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => host.split('.').all(|part| {
            let inner = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
            !part.is_empty() && part.chars().all(inner)
        }),
    };
    if !fits {
        return Err(NameError::Host(host.into()));
    }
    Ok(normalize_registry(text))
}

fn check_repository(repository: &str) -> Result<(), NameError> {
    if repository.is_empty() {
        return Err(NameError::EmptyRepository);
    }
    if repository.len() > MAX_REPOSITORY {
        return Err(NameError::TooLong(MAX_REPOSITORY));
    }
    if repository.contains(|c: char| c.is_ascii_uppercase()) {
        let lower = repository.to_ascii_lowercase();
        return Err(NameError::UpperCase(lower));
    }
    let odd = |c: char| !(c.is_ascii_lowercase() || c.is_ascii_digit() || "._-/".contains(c));
    if let Some(character) = repository.chars().find(|c| odd(*c)) {
        return Err(NameError::Character(character));
    }
    let id = repository.len() == 64 && repository.chars().all(|c| c.is_ascii_hexdigit());
    if id {
        return Err(NameError::ImageId);
    }
    match repository.split('/').find(|part| !is_component(part)) {
        Some("") => Err(NameError::ExtraSlash),
        Some(part) => Err(NameError::Component(part.into())),
        None => Ok(()),
    }
}

/// Returns whether a path component is valid. A component consists of groups of letters and digits,
/// joined by a dot, one or two underscores, or dashes.
fn is_component(part: &str) -> bool {
    let group = |c: char| c.is_ascii_alphanumeric();
    let joints = part.split(group).filter(|joint| !joint.is_empty());
    let known = |joint: &str| {
        matches!(joint, "." | "_" | "__") || joint.chars().all(|character| character == '-')
    };
    part.starts_with(group) && part.ends_with(group) && joints.into_iter().all(known)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DIGEST: &str = "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

    fn parts(text: &str) -> (Option<String>, String, Option<String>, bool) {
        let name: Name = text.parse().unwrap_or_else(|e| panic!("{text}: {e}"));
        (
            name.registry,
            name.repository,
            name.tag,
            name.digest.is_some(),
        )
    }

    #[test]
    fn names_are_parsed_as_in_docker() {
        let with_digest = |name: &str| format!("{name}@{DIGEST}");
        let cases = [
            ("busybox", None, "busybox", Some("latest"), false),
            (" busybox:1.36 \n", None, "busybox", Some("1.36"), false),
            ("a/b:1", None, "a/b", Some("1"), false),
            ("test.com:tag", None, "test.com", Some("tag"), false),
            ("localhost/x", Some("localhost"), "x", Some("latest"), false),
            ("Host:5000/x", Some("host:5000"), "x", Some("latest"), false),
            ("h.com/a/b:2", Some("h.com"), "a/b", Some("2"), false),
            ("[::1]:5000/x:y", Some("[::1]:5000"), "x", Some("y"), false),
            ("[::1]/x", Some("[::1]"), "x", Some("latest"), false),
            (
                "docker.io/library/redis",
                Some("docker.io"),
                "redis",
                Some("latest"),
                false,
            ),
            (
                "index.docker.io/redis",
                Some("docker.io"),
                "redis",
                Some("latest"),
                false,
            ),
            (&with_digest("host:1/x"), Some("host:1"), "x", None, true),
            (&with_digest("x:1"), None, "x", Some("1"), true),
        ];
        for (text, registry, repository, tag, digest) in cases {
            let expected = (
                registry.map(str::to_owned),
                repository.to_owned(),
                tag.map(str::to_owned),
                digest,
            );
            assert_eq!(parts(text), expected, "{text}");
        }
    }

    #[test]
    fn invalid_names_report_the_cause() {
        let cases = [
            ("", "name is empty"),
            ("docker://busybox", "write 'busybox'"),
            ("Busybox", "lower case: 'busybox'"),
            ("busy box", "' '"),
            ("busybox:", "':' is empty"),
            ("busybox:a b", "invalid tag"),
            ("a//b", "extra '/'"),
            ("a/", "extra '/'"),
            ("-a", "'-a'"),
            ("a..b/c:1", "'a..b'"),
            ("h.com:0/x", "invalid registry port '0'"),
            ("h.com:99999/x", "invalid registry port"),
            ("h.com:5000/", "name is empty"),
            ("x@sha256:12", "not a digest"),
            ("x@latest", "not a digest"),
            ("x@md5:12", "not a digest"),
            (&DIGEST[7..], "an image ID"),
            (&"x".repeat(256), "longer than 255"),
            ("größe", "'ö'"),
        ];
        for (text, cause) in cases {
            let error = text.parse::<Name>().expect_err(text).to_string();
            assert!(error.contains(cause), "{text:?}: {error}");
        }
    }

    #[test]
    fn different_spellings_name_the_same_image() {
        let name = |text: &str| text.parse::<Name>().unwrap();
        for other in ["busybox:latest", "docker.io/busybox", "library/busybox"] {
            assert!(name("busybox").same(&name(other)), "{other}");
        }
        for other in ["busybox:1", "h.com/busybox", "x/busybox"] {
            assert!(!name("busybox").same(&name(other)), "{other}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in "\\PC*") {
            let _ = text.parse::<Name>();
        }

        #[test]
        fn names_round_trip_through_display(
            registry in "([a-z]{1,5}\\.[a-z]{2}(:[1-9][0-9]{0,3})?/)?",
            repository in "[a-z0-9]{1,4}((\\.|_|__|-{1,3})[a-z0-9]{1,3}){0,2}(/[a-z]{1,4}){0,2}",
            tag in "(:[A-Za-z0-9_][A-Za-z0-9_.-]{0,9})?",
        ) {
            let text = format!("{registry}{repository}{tag}");
            let name: Name = text.parse()?;
            prop_assert_eq!(name.to_string().parse::<Name>()?, name);
        }
    }
}
