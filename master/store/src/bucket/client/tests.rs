//! Tests the names of objects, and the errors of a server on the loopback address.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use caprock_model::tree::Digest;
use caprock_store_core::bucket::CURRENT;

use super::*;

const OBJECT: Object = Object {
    bucket: CURRENT,
    epoch: 3,
    stamp: Stamp { term: 2, serial: 9 },
    size: 4,
};

fn client(endpoint: &str, url: &str, cluster_id: &str) -> Client {
    let text = serde_json::json!({
        "endpoint": endpoint, "region": "r", "access_key_id": "AKIA", "secret_access_key": "s",
    });
    let identity = Identity {
        cluster_id: cluster_id.to_owned(),
        epoch: 7,
        member: 1,
    };
    let credentials = BucketCredentials::parse(&text.to_string()).unwrap();
    Client::new(url, &credentials, identity).unwrap()
}

#[test]
fn only_chunks_of_this_cluster_are_recognized() {
    let own = client("http://bucket.invalid", "s3://b/x//y/", "c1");
    let other = client("http://bucket.invalid", "s3://b/x/y", "c10");
    for (owner, stamp) in [("", Stamp::NONE), ("../team/ann", OBJECT.stamp)] {
        let (key, object) = (Key::new(owner, Digest([1; 32])), Object { stamp, ..OBJECT });
        let path = own.path(&key, object);
        assert!(path.as_ref().starts_with("x/y/c1/3/owner-"), "{path}");
        assert_eq!(own.parse(&other.path(&key, object)), None);
        assert_eq!(own.parse(&path), Some((key, 3, stamp)));
    }
    assert_eq!(own.parse(&own.own_path("probe")), None);
}

#[test]
fn virtual_host_has_the_bucket_before_the_endpoint() {
    let host = |endpoint: &str| virtual_host(endpoint.parse().unwrap(), "trees");
    let expected = "https://trees.oss.example.com:9000";
    assert_eq!(host("https://oss.example.com:9000/").unwrap(), expected);
    assert_eq!(host("http://127.0.0.1:9000"), None);
}

#[tokio::test]
async fn failed_read_names_its_cause_and_nothing_else_of_the_response() {
    let region = "x-amz-bucket-region: eu-west-1\r\n";
    let cases = [
        (
            301,
            region,
            "PermanentRedirect",
            "to eu-west-1",
            Flaw::Unreachable,
        ),
        (
            400,
            "",
            "ExpiredToken",
            "ExpiredToken; replace",
            Flaw::Unreachable,
        ),
        (403, "", "RequestTimeTooSkewed", "clock", Flaw::Unreachable),
        (403, "", "AccessDenied", "s3:GetObject", Flaw::Unreachable),
        (403, "", "AccessDenied", "AccessDenied", Flaw::Missing),
        (
            404,
            "",
            "NoSuchBucket",
            "create the bucket",
            Flaw::Unreachable,
        ),
        (404, "", "NoSuchKey", "NoSuchKey", Flaw::Missing),
        (403, "", "InvalidObjectState", "archive", Flaw::Archived),
        (200, "", "OtherContent", "digest", Flaw::Damaged),
    ];
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let key = Key::new("ann", Digest::of(b"data"));
    let client = client(&endpoint, "s3://b", "c1");
    let name = client.path(&key, OBJECT);
    std::thread::spawn(move || {
        let respond = |status: u16, header: &str, body: &str| {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            lines.take_while(|it| !it.is_empty()).for_each(drop);
            let length = body.len();
            let head = format!("{header}connection: close\r\ncontent-length: {length}");
            write!(stream, "HTTP/1.1 {status} X\r\n{head}\r\n\r\n{body}").unwrap();
        };
        for (status, header, code, _, flaw) in cases {
            let body = format!("<Error><Code>{code}</Code><AWSAccessKeyId>AKIA</AWSAccessKeyId>");
            respond(status, header, &body);
            if code == "AccessDenied" {
                let suffix = if flaw == Flaw::Missing { "1" } else { "" };
                let listing = format!(
                    "<ListBucketResult><Contents><Key>{name}{suffix}</Key><Size>4</Size>\
                     <LastModified>2027-01-01T00:00:00Z</LastModified></Contents>\
                     </ListBucketResult>"
                );
                respond(200, "", &listing);
            }
        }
    });
    for (_, _, code, expected, flaw) in cases {
        let error = Box::pin(client.get(&key, OBJECT)).await.unwrap_err();
        let text = error.to_string();
        assert!(text.contains(expected), "{text}");
        assert!(
            !text.contains("AKIA") && !text.contains("127.0.0.1"),
            "{text}"
        );
        assert_eq!(error.flaw, flaw, "{code}");
        assert_eq!(error.is_denial, code == "AccessDenied");
    }
}
