//! An S3 server whose faults a test controls, and the metadata service of an instance. It accepts
//! only the role's token, and checks no signature.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;

const TOKEN: &str = "token-of-the-role";
const ROLES: &str = "/latest/meta-data/iam/security-credentials/";

#[derive(Debug, Default)]
pub struct State {
    pub objects: BTreeMap<String, Vec<u8>>,
    pub archived: BTreeSet<String>,
    /// The name of each chunk that was written, as often as that happened.
    pub writes: Vec<String>,
    /// While it is `Some`, deletions of chunks are refused and collected here.
    pub delayed: Option<BTreeSet<String>>,
}

pub struct StandIn {
    pub endpoint: String,
    pub state: Arc<Mutex<State>>,
}

impl StandIn {
    pub fn start() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let server = Self {
            endpoint: format!("http://{}", listener.local_addr()?),
            state: Arc::default(),
        };
        let state = Arc::clone(&server.state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = Arc::clone(&state);
                std::thread::spawn(move || serve(&stream, &state));
            }
        });
        Ok(server)
    }
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut head = Vec::new();
    for line in reader.by_ref().lines() {
        match line? {
            line if line.is_empty() => break,
            line => head.push(line),
        }
    }
    let header = |name: &str| head.iter().find_map(|it| it.strip_prefix(name));
    let length = header("content-length: ").and_then(|it| it.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let mut words = head.first().into_iter().flat_map(|it| it.split(' '));
    let (method, target) = (words.next().unwrap_or(""), words.next().unwrap_or(""));
    let (status, body) = match target.strip_prefix(ROLES) {
        Some("") => (200, "role".into()),
        Some(_) => {
            let keys = json!({
                "AccessKeyId": "id", "SecretAccessKey": "secret", "Token": TOKEN,
                "Expiration": "2100-01-01T00:00:00Z",
            });
            (200, keys.to_string().into())
        }
        None if target == "/latest/api/token" => (200, "session".into()),
        None if header("x-amz-security-token: ") != Some(TOKEN) => refusal("InvalidToken"),
        None => respond(&mut state.lock(), method, target, body),
    };
    let head = format!(
        "etag: \"0\"\r\nconnection: close\r\ncontent-length: {}",
        body.len()
    );
    write!(stream, "HTTP/1.1 {status} X\r\n{head}\r\n\r\n")?;
    stream.write_all(&body)
}

fn refusal(code: &str) -> (u16, Vec<u8>) {
    (403, format!("<Error><Code>{code}</Code></Error>").into())
}

fn respond(state: &mut State, method: &str, target: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
    let Some(name) = target.strip_prefix("/trees/") else {
        let mut listing = "<ListBucketResult>".to_owned();
        for (name, data) in &state.objects {
            listing += &format!(
                "<Contents><Key>{name}</Key><Size>{}</Size>\
                 <LastModified>2027-01-01T00:00:00Z</LastModified></Contents>",
                data.len()
            );
        }
        return (200, (listing + "</ListBucketResult>").into());
    };
    let is_chunk = name.contains("/owner-");
    match (method, &mut state.delayed) {
        ("PUT", _) => {
            state.writes.extend(is_chunk.then(|| name.to_owned()));
            state.objects.insert(name.to_owned(), body);
        }
        ("DELETE", Some(delayed)) if is_chunk => {
            delayed.insert(name.to_owned());
            return refusal("AccessDenied");
        }
        ("DELETE", _) => drop(state.objects.remove(name)),
        _ if state.archived.contains(name) => return refusal("InvalidObjectState"),
        // Some servers do not reveal whether an object exists.
        _ => {
            let data = state.objects.get(name).cloned();
            return data.map_or_else(|| refusal("AccessDenied"), |it| (200, it));
        }
    }
    (200, Vec::new())
}
