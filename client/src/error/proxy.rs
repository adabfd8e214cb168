//! Recognizes the errors of a reverse proxy or a load balancer in front of the masters.

use caprock_model::ErrorCode;
use http::StatusCode;

use crate::ClientError;

/// Returns the error of a response that a proxy has made up. Masters explain these statuses in
/// plain text or JSON, whereas a proxy sends HTML, the name of the status, or nothing.
pub(crate) fn error_of(
    address: &str,
    status: StatusCode,
    is_html: bool,
    text: &str,
) -> Option<ClientError> {
    let is_bare = ["", status.canonical_reason()?].contains(&text.trim());
    // Mesos sends 503 without a text.
    if !is_html && (!is_bare || status == StatusCode::SERVICE_UNAVAILABLE) {
        return None;
    }
    let address = address.to_owned();
    let cause = match status.as_u16() {
        413 => {
            let text = "a proxy in front of the masters has refused the size of the request \
                        (413): raise its limit, which is client_max_body_size in nginx";
            // `TooLarge` would blame a limit of the cluster.
            let code = Some(ErrorCode::InvalidRequest);
            return Some(ClientError::of_response(
                address,
                413,
                code,
                text.to_owned(),
            ));
        }
        502 | 503 => "it cannot reach a master",
        504 => "no master has responded within its timeout",
        _ => return None,
    };
    // As after any broken connection, the request may have been carried out.
    let reason = format!("a proxy answered {status}, because {cause}");
    Some(ClientError::Broken { address, reason })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upload::UploadError;

    fn error(status: u16, is_html: bool, text: &str) -> Option<ClientError> {
        error_of("lb:1", StatusCode::from_u16(status).unwrap(), is_html, text)
    }

    #[test]
    fn failure_behind_a_proxy_is_retried_and_names_the_proxy() {
        for (status, is_html, text) in [
            (502, true, "<html>"),
            (503, true, "<html>"),
            (504, false, "Gateway Timeout"),
            (502, false, ""),
        ] {
            let error = error(status, is_html, text).unwrap();
            assert!(error.is_retryable());
            let expected = format!("a proxy answered {status}");
            assert!(error.to_string().contains(&expected), "{error}");
        }
    }

    #[test]
    fn errors_of_masters_are_not_attributed_to_a_proxy() {
        assert!(error(502, false, "cannot reach agent a1").is_none());
        assert!(error(413, false, "the workspace is too large").is_none());
        assert!(error(503, false, "").is_none());
    }

    #[test]
    fn only_a_limit_of_the_cluster_blames_the_workspace() {
        let of_proxy = UploadError::from(error(413, true, "<html>").unwrap());
        assert!(matches!(of_proxy, UploadError::Cluster(_)));
        let of_master = ClientError::of_response("m:1".to_owned(), 413, None, "large".to_owned());
        assert!(matches!(of_master.into(), UploadError::TooLarge(_)));
    }
}
