//! Requests from web pages of other origins. Browsers hide the responses from such pages unless the
//! server agrees (Fetch standard, "CORS protocol"), but they still send forms and simple requests,
//! with any saved password. So the server has to reject changes itself. It also rejects JSONP,
//! because any page may run a script from another origin.

use std::str::FromStr;

use anyhow::anyhow;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, HOST, HeaderValue, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderName, Method, Request, StatusCode, Uri};

use crate::{Reply, query, reply};

/// How long a browser may cache a preflight response.
const MAX_AGE_SECONDS: &str = "600";
const METHODS: &str = "GET, HEAD, POST, PUT, DELETE";
/// The response headers that scripts may read in addition to the safelisted ones.
const EXPOSED: &str = "Mesos-Stream-Id, Message-Content-Type, Location, Allow, Retry-After, \
                       Content-Disposition, WWW-Authenticate, ETag, \
                       Caprock-Applied-Index, Caprock-Age-Ms";

const SEC_FETCH_SITE: &str = "sec-fetch-site";
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// Marks a request from a page whose origin is allowed only by the wildcard `*`. Such a request may
/// use only the routes that the access table declares as reads.
#[derive(Debug, Clone, Copy)]
pub struct ReadOnlyOrigin;

/// Builds the response to a change that a page of a foreign origin requests.
pub fn foreign_origin() -> Reply {
    let text = "Cross-origin request rejected: a web page of another origin may not change \
                anything. To trust the page, name its origin in --cors-allow-origin";
    reply::text(StatusCode::FORBIDDEN, text)
}

/// Returns whether a request asks for its response as a script.
pub(crate) fn is_jsonp<B>(request: &Request<B>) -> bool {
    let parameters = request.uri().query().unwrap_or_default();
    query::pairs(parameters).any(|(name, _)| name == "jsonp")
}

/// Makes browsers withhold a script from the pages of other origins. Over plain HTTP, their
/// requests for it have no header by which [`Cors::admit`] could recognize them.
pub(crate) fn protect_script(answer: &mut HeaderMap) {
    answer.insert(RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
}

/// Returns whether a browser sends the request for a page of another origin. Other clients send
/// neither header. `Sec-Fetch-Site` takes precedence because reverse proxies often rewrite `Host`.
fn is_cross_origin<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    if let Some(site) = headers.get(SEC_FETCH_SITE) {
        return site != "same-origin" && site != "none";
    }
    let Some(origin) = headers.get(ORIGIN) else {
        return false;
    };
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    let host = host.or_else(|| Some(request.uri().authority()?.as_str()));
    let origin = origin.to_str().ok().and_then(|it| it.split_once("://"));
    let (Some(host), Some((scheme, origin))) = (host, origin) else {
        return true;
    };
    let default_port = if scheme == "https" { ":443" } else { ":80" };
    let host = host.strip_suffix(default_port).unwrap_or(host);
    !host.eq_ignore_ascii_case(origin)
}

/// The trusted origins, such as `https://ui.example.com,http://localhost:8080`. `*` lets every page
/// read. By default there are none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cors {
    origins: Vec<String>,
}

impl FromStr for Cors {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        // Browsers send origins in lowercase.
        let origins = text.split(',').map(|part| part.trim().to_lowercase());
        let origins: Vec<String> = origins.collect();
        match origins.iter().find(|origin| !is_origin(origin)) {
            Some(other) => Err(anyhow!(
                "'{other}' is neither '*' nor an origin such as https://ui.example.com"
            )),
            None => Ok(Self { origins }),
        }
    }
}

/// Returns whether the text is a scheme, a host and an optional port. `null` is the origin of a
/// local file.
fn is_origin(text: &str) -> bool {
    let has_no_path = |uri: Uri| {
        let written = format!("{}://{}", uri.scheme_str()?, uri.authority()?);
        Some(written == text)
    };
    let parsed = text.parse().ok().and_then(has_no_path);
    matches!(text, "*" | "null") || parsed == Some(true)
}

impl Cors {
    /// Returns whether no origin is trusted.
    pub(crate) fn is_empty(&self) -> bool {
        self.origins.is_empty()
    }

    /// Rejects a request with an unsafe method, or for JSONP, from a page of an untrusted origin.
    ///
    /// # Errors
    /// Returns a 403 response if the request is rejected.
    pub fn admit<B>(&self, request: &mut Request<B>) -> Result<(), Box<Reply>> {
        let is_read = request.method().is_safe();
        if is_read && !is_jsonp(request) {
            return Ok(());
        }
        if is_cross_origin(request) {
            match self.allowed(request.headers()) {
                Some(allowed) if allowed != "*" || is_read => {}
                None if is_read => {
                    let text = "Cross-origin request rejected: a web page of another origin may \
                                not load this as a script. Name its origin in \
                                --cors-allow-origin, and give the script the attribute \
                                'crossorigin'";
                    return Err(Box::new(reply::text(StatusCode::FORBIDDEN, text)));
                }
                // The operator API also reads with POST, so the access table has to decide.
                Some(_) if !crate::accept::is_grpc(request.headers()) => {
                    request.extensions_mut().insert(ReadOnlyOrigin);
                    return Ok(());
                }
                _ => return Err(Box::new(foreign_origin())),
            }
        }
        // The leader sees a different `Host`, so it must not check the origin of a forwarded
        // request again.
        request.headers_mut().remove(ORIGIN);
        request.headers_mut().remove(SEC_FETCH_SITE);
        Ok(())
    }

    /// Answers a preflight request, which comes without credentials.
    pub fn preflight<B>(&self, request: &Request<B>) -> Option<Reply> {
        let asked = request.headers();
        let is_preflight = request.method() == Method::OPTIONS
            && asked.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
            && self.allowed(asked).is_some();
        if !is_preflight {
            return None;
        }
        let mut reply = reply::empty(StatusCode::NO_CONTENT);
        let headers = reply.headers_mut();
        let methods = HeaderValue::from_static(METHODS);
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
        if let Some(wanted) = asked.get(ACCESS_CONTROL_REQUEST_HEADERS) {
            headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
        }
        let max_age = HeaderValue::from_static(MAX_AGE_SECONDS);
        headers.insert(ACCESS_CONTROL_MAX_AGE, max_age);
        Some(reply)
    }

    /// Adds the CORS headers to the response to a request.
    pub fn mark(&self, request: &HeaderMap, answer: &mut HeaderMap) {
        if self.is_empty() {
            return;
        }
        // The member that the request was forwarded to may have added its own headers.
        answer.remove(ACCESS_CONTROL_ALLOW_ORIGIN);
        answer.remove(ACCESS_CONTROL_ALLOW_CREDENTIALS);
        answer.insert(VARY, HeaderValue::from_static("Origin"));
        let Some(allowed) = self.allowed(request) else {
            return;
        };
        // Browsers never allow credentials with the wildcard origin.
        if allowed != "*" {
            let credentials = HeaderValue::from_static("true");
            answer.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, credentials);
        }
        answer.insert(ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
        answer.insert(
            ACCESS_CONTROL_EXPOSE_HEADERS,
            HeaderValue::from_static(EXPOSED),
        );
    }

    /// Returns the value of `Access-Control-Allow-Origin` for this request.
    fn allowed(&self, request: &HeaderMap) -> Option<HeaderValue> {
        let origin = request.get(ORIGIN)?;
        let is = |known: &String| known.as_bytes() == origin.as_bytes();
        if self.origins.iter().any(is) {
            return Some(origin.clone());
        }
        let has_wildcard = self.origins.iter().any(|known| known == "*");
        has_wildcard.then(|| HeaderValue::from_static("*"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UI: &str = "https://ui.example.com";

    fn marked(cors: &str, origin: &str) -> HeaderMap {
        let cors: Cors = cors.parse().unwrap();
        let (mut request, mut answer) = (HeaderMap::new(), HeaderMap::new());
        request.insert(ORIGIN, origin.parse().unwrap());
        cors.mark(&request, &mut answer);
        answer
    }

    #[test]
    fn only_listed_origins_may_read_and_bring_credentials() {
        let answer = marked("http://localhost:8080,https://ui.example.com", UI);
        assert_eq!(answer[ACCESS_CONTROL_ALLOW_ORIGIN], UI);
        assert_eq!(answer[ACCESS_CONTROL_ALLOW_CREDENTIALS], "true");
        assert_eq!(answer[VARY], "Origin");
        let exposed = answer[ACCESS_CONTROL_EXPOSE_HEADERS].to_str().unwrap();
        assert!(exposed.contains("Mesos-Stream-Id"));

        let answer = marked(UI, "https://ui.example.com.evil.example");
        assert!(!answer.contains_key(ACCESS_CONTROL_ALLOW_ORIGIN));
        let answer = marked("*", UI);
        assert_eq!(answer[ACCESS_CONTROL_ALLOW_ORIGIN], "*");
        assert!(!answer.contains_key(ACCESS_CONTROL_ALLOW_CREDENTIALS));
    }

    /// Returns `None` if a POST is rejected, and otherwise whether it is limited to reading.
    fn admitted(cors: &Cors, headers: &[(&str, &str)]) -> Option<bool> {
        let mut request = Request::post("/jobs").header(HOST, "m1:5050");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let mut request = request.body(()).unwrap();
        cors.admit(&mut request).ok()?;
        Some(request.extensions().get::<ReadOnlyOrigin>().is_some())
    }

    #[test]
    fn changes_from_foreign_origins_are_rejected() {
        let none = Cors::default();
        for own in [
            &[][..],
            &[("origin", "http://M1:5050")],
            &[("origin", UI), (SEC_FETCH_SITE, "same-origin")],
            &[(SEC_FETCH_SITE, "none")],
        ] {
            assert_eq!(admitted(&none, own), Some(false), "{own:?}");
        }
        for foreign in [
            &[("origin", UI)][..],
            &[("origin", "null")],
            &[("origin", "http://m1:31000")],
            &[("origin", "http://m1:5050.example.com")],
            &[(SEC_FETCH_SITE, "cross-site")],
            &[("origin", "http://m1:5050"), (SEC_FETCH_SITE, "same-site")],
        ] {
            assert_eq!(admitted(&none, foreign), None, "{foreign:?}");
        }
        let page = [("origin", UI), (SEC_FETCH_SITE, "cross-site")];
        assert_eq!(admitted(&UI.parse().unwrap(), &page), Some(false));
        assert_eq!(admitted(&"*".parse().unwrap(), &page), Some(true));
    }

    #[test]
    fn foreign_pages_cannot_load_a_response_as_a_script() {
        let loads = |cors: &str, path: &str, headers: &[(&str, &str)]| {
            let mut request = Request::get(path).header(HOST, "m1:5050");
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            let cors: Cors = cors.parse().unwrap();
            cors.admit(&mut request.body(()).unwrap()).is_ok()
        };
        let tag = [(SEC_FETCH_SITE, "cross-site")];
        for path in ["/state?jsonp=f", "/tasks?limit=1&%6asonp=f"] {
            assert!(!loads(UI, path, &tag) && !loads("*", path, &tag), "{path}");
            assert!(!loads(UI, path, &[("origin", "https://other.example")]));
            assert!(loads(UI, path, &[tag[0], ("origin", UI)]));
            assert!(loads(UI, path, &[(SEC_FETCH_SITE, "same-origin")]));
            assert!(loads(UI, path, &[]));
        }
        assert!(loads(UI, "/state?limit=1", &tag));
    }

    #[test]
    fn preflight_is_answered_for_trusted_origins() {
        let cors: Cors = UI.parse().unwrap();
        let question = |origin: &str| {
            Request::options("/api/v1")
                .header(ORIGIN, origin)
                .header(ACCESS_CONTROL_REQUEST_METHOD, "POST")
                .header(ACCESS_CONTROL_REQUEST_HEADERS, "authorization,content-type")
                .body(())
                .unwrap()
        };
        let answer = cors.preflight(&question(UI)).unwrap();
        assert_eq!(answer.status(), StatusCode::NO_CONTENT);
        let headers = answer.headers();
        assert_eq!(
            headers[ACCESS_CONTROL_ALLOW_HEADERS],
            "authorization,content-type"
        );
        assert!(cors.preflight(&question("https://other.example")).is_none());
        let plain = Request::options("/api/v1").body(()).unwrap();
        assert!(cors.preflight(&plain).is_none());
        assert!(Cors::default().preflight(&question(UI)).is_none());
    }

    #[test]
    fn origins_have_no_path() {
        for good in ["*", "null", UI, "http://localhost:8080", "http://[::1]:80"] {
            assert!(good.parse::<Cors>().is_ok(), "{good}");
        }
        for bad in [
            "",
            "ui.example.com",
            "https://ui.example.com/",
            "https://a/b",
            "a,",
        ] {
            assert!(bad.parse::<Cors>().is_err(), "{bad}");
        }
    }
}
