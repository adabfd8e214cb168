//! Parses URIs.

use std::path::{Path, PathBuf};

use reqwest::Url;

use super::error::Error;

/// The location of a URI.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    Local(PathBuf),
    /// A URL with the scheme HTTP, HTTPS, FTP or FTPS.
    Remote(Url),
    /// A URI with any other scheme. The configuration of the Hadoop client decides which work.
    Hadoop,
}

impl Source {
    /// Accepts URLs, `file://`, absolute paths, and paths relative to
    /// `--frameworks-home` (Mesos: src/slave/containerizer/fetcher.cpp `uriToLocalPath`).
    pub fn parse(uri: &str, frameworks_home: Option<&Path>) -> Result<Self, Error> {
        let Some((scheme, rest)) = uri.split_once("://") else {
            return local(uri, frameworks_home);
        };
        match scheme.to_ascii_lowercase().as_str() {
            "http" | "https" | "ftp" | "ftps" => Url::parse(uri)
                .map(Source::Remote)
                .map_err(|error| Error::Malformed(error.into())),
            "file" => {
                let path = rest.strip_prefix("localhost").unwrap_or(rest);
                if !path.starts_with('/') {
                    return Err(Error::RelativeFileUri);
                }
                local(path, None)
            }
            // The client would take a text that starts with a dash for an option.
            other if other.starts_with(|it: char| it.is_ascii_alphabetic()) => Ok(Source::Hadoop),
            _ => Err(Error::Malformed("a scheme must start with a letter".into())),
        }
    }
}

/// Returns the last path component, including any query string. `output_file` overrides it (Mesos:
/// `Fetcher::basename`).
pub fn base_name(uri: &str) -> Result<&str, Error> {
    let (text, is_url) = match uri.split_once("://") {
        Some((_, rest)) => (rest, true),
        None => (uri, false),
    };
    match text.rsplit_once('/') {
        Some((_, name)) if !name.is_empty() => Ok(name),
        None if !is_url => Ok(text),
        _ => Err(Error::NoPath),
    }
}

/// Returns the last path component without a URL's query, which would hide the suffix of an
/// archive.
pub fn plain_name(uri: &str) -> Result<&str, Error> {
    base_name(without_query(uri))
}

fn without_query(uri: &str) -> &str {
    let query = uri
        .find(['?', '#'])
        .filter(|_| uri.contains("://") && !uri.starts_with("file:"));
    query.map_or(uri, |at| &uri[..at])
}

/// Returns the URI without its user name, its password and its query, which may hold a signature.
pub fn without_secrets(uri: &str) -> String {
    let named = uri.split_once("://").and_then(|(scheme, rest)| {
        let end = rest.find('/').unwrap_or(rest.len());
        let at = rest[..end].rfind('@')?;
        Some(format!("{scheme}://{}", &rest[at + 1..]))
    });
    without_query(named.as_deref().unwrap_or(uri)).to_owned()
}

/// Removes the query of a URI from a message that may name the downloaded file.
pub fn hide_query(uri: &str, message: String) -> String {
    const SIGNATURE_MIN: usize = 6;
    let query = &uri[without_query(uri).len()..];
    // The file is named after the text that follows the last slash, which may be in the query.
    let secret = query.rsplit('/').next().unwrap_or(query);
    // Extracting a `.gz` file creates one without that suffix.
    let secret = secret.strip_suffix(".gz").unwrap_or(secret);
    // A shorter text is no signature, and may be a part of any word.
    match secret.len() < SIGNATURE_MIN {
        true => message,
        false => message.replace(secret, "..."),
    }
}

fn local(path: &str, frameworks_home: Option<&Path>) -> Result<Source, Error> {
    if path.is_empty() {
        return Err(Error::Empty);
    }
    if path.starts_with('/') {
        return Ok(Source::Local(path.into()));
    }
    match frameworks_home.filter(|home| !home.as_os_str().is_empty()) {
        Some(home) => Ok(Source::Local(home.join(path))),
        None => Err(Error::NoFrameworksHome),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uris_resolve_to_urls_or_paths() {
        let parse = |uri: &str| Source::parse(uri, None);
        assert_eq!(parse("/a/b").ok(), Some(Source::Local("/a/b".into())));
        assert_eq!(
            parse("file:///a/b").ok(),
            Some(Source::Local("/a/b".into()))
        );
        assert_eq!(
            parse("file://localhost/a/b").ok(),
            Some(Source::Local("/a/b".into()))
        );
        for scheme in ["HTTP", "https", "ftp", "ftps"] {
            let uri = format!("{scheme}://h/x");
            assert!(matches!(parse(&uri), Ok(Source::Remote(_))), "{uri}");
        }
        assert!(parse("file://a/b").is_err());
        assert!(parse("a/b").is_err());
        assert!(parse("").is_err());
        let home = Source::parse("a/b", Some(Path::new("/home/f")));
        assert_eq!(home.ok(), Some(Source::Local("/home/f/a/b".into())));
    }

    #[test]
    fn other_schemes_are_left_to_hadoop() {
        for uri in ["hdfs://h:8020/x", "hdfs:///x", "s3a://b/x", "viewfs://c/x"] {
            assert_eq!(Source::parse(uri, None).ok(), Some(Source::Hadoop), "{uri}");
        }
        for uri in ["://h/x", "-Dfs.defaultFS=hdfs://h/x"] {
            assert!(Source::parse(uri, None).is_err(), "{uri}");
        }
    }

    #[test]
    fn base_name_is_the_last_path_component() {
        assert_eq!(base_name("/a/b.tgz").ok(), Some("b.tgz"));
        assert_eq!(base_name("file:///a/b.tgz").ok(), Some("b.tgz"));
        assert_eq!(
            base_name("https://host:80/dir/b.tgz?x=1").ok(),
            Some("b.tgz?x=1")
        );
        assert!(base_name("http://host/").is_err());
        assert!(base_name("http://host").is_err());
        assert!(base_name("/a/").is_err());
    }

    #[test]
    fn passwords_are_not_shown() {
        let shown = without_secrets("http://user:p@ss@host/a@b?sig=secret");
        assert_eq!(shown, "http://host/a@b");
        for uri in ["http://host/a@b", "/a/b@c"] {
            assert_eq!(without_secrets(uri), uri);
        }
    }
}
