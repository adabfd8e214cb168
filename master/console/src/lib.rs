//! The files of the web console, embedded in the binary. Masters, gateways and `caprock ui` serve
//! them. The data comes from `master/own-api/src/console` and from the public API.
//!
//! `build.rs` joins the modules in `web/`; `web/main.js` is the entry point. `vendor/` holds
//! unchanged files of xterm.js, which a browser loads only when it opens a terminal.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{self, HeaderName};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use sha2::{Digest, Sha256};

/// Marks the requests of the console, which can neither follow a redirect to another member nor
/// handle the browser's own password prompt.
pub const REQUESTED_BY_CONSOLE: HeaderName = HeaderName::from_static("caprock-console");

const PAGE: &str = include_str!("../web/index.html");
const SCRIPT: &str = include_str!(concat!(env!("OUT_DIR"), "/main.js"));
const STYLES: &str = include_str!(concat!(env!("OUT_DIR"), "/main.css"));
const FILES: [(&str, &str); 7] = [
    ("/", PAGE),
    ("/console/assets/main.js", SCRIPT),
    ("/console/assets/main.css", STYLES),
    ("/console/assets/logo.svg", include_str!("../web/logo.svg")),
    (
        "/console/assets/xterm.js",
        include_str!("../vendor/xterm.mjs"),
    ),
    (
        "/console/assets/xterm-fit.js",
        include_str!("../vendor/addon-fit.mjs"),
    ),
    (
        "/console/assets/xterm.css",
        include_str!("../vendor/xterm.css"),
    ),
];

/// The content and the entity tag of each path.
static ASSETS: LazyLock<BTreeMap<&str, (&str, HeaderValue)>> = LazyLock::new(|| {
    let tag = |text| ascii(&format!("\"{}\"", digest(text)));
    FILES.map(|(path, text)| (path, (text, tag(text)))).into()
});

/// Allows only the console's own files and the page's one inline script, and forbids every DOM
/// function that parses text as markup. Inline styles are allowed, because xterm.js generates them.
static POLICY: LazyLock<HeaderValue> = LazyLock::new(|| {
    let script = PAGE.split("<script>").nth(1).unwrap_or_default();
    let script = script.split("</script>").next().unwrap_or_default();
    ascii(&format!(
        "default-src 'none'; script-src 'self' 'sha256-{}'; style-src 'self' 'unsafe-inline'; \
         img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
        digest(script)
    ))
});

fn digest(text: &str) -> String {
    STANDARD.encode(Sha256::digest(text))
}

fn ascii(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).expect("base64 and the fixed text are visible ASCII")
}

/// The response to a GET of a normalized path, if it names the page or one of its files.
pub fn asset(path: &str, request: &HeaderMap) -> Option<Response<Bytes>> {
    let (text, tag) = ASSETS.get(path)?;
    let mut response = Response::new(Bytes::new());
    match request.get(header::IF_NONE_MATCH) == Some(tag) {
        true => *response.status_mut() = StatusCode::NOT_MODIFIED,
        false => *response.body_mut() = Bytes::from_static(text.as_bytes()),
    }
    let media_type = match path.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_TYPE, media_type),
        // Browsers revalidate every file, so an upgrade never leaves an old script in a cache.
        (header::CACHE_CONTROL, "no-cache"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.insert(header::ETAG, tag.clone());
    headers.insert(header::CONTENT_SECURITY_POLICY, POLICY.clone());
    Some(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_file_is_not_sent_again() {
        let path = "/console/assets/main.js";
        let first = asset(path, &HeaderMap::new()).unwrap();
        assert!(!first.body().is_empty());
        let cached = |tag: &HeaderValue| {
            let request = HeaderMap::from_iter([(header::IF_NONE_MATCH, tag.clone())]);
            asset(path, &request).unwrap().status() == StatusCode::NOT_MODIFIED
        };
        assert!(cached(&first.headers()[header::ETAG]));
        let page = asset("/", &HeaderMap::new()).unwrap();
        assert!(!cached(&page.headers()[header::ETAG]));
    }

    #[test]
    fn only_files_for_the_browser_are_served() {
        for name in ["", "types.d.ts", "index.html", "../../Cargo.toml"] {
            let path = format!("/console/assets/{name}");
            assert!(asset(&path, &HeaderMap::new()).is_none(), "{name}");
        }
    }
}
