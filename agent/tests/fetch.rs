//! Tests of the fetcher process, which takes proxies and certificates from its environment and runs
//! as the task's user.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;

use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

/// Fetches one URI with these variables, and returns the error message on failure.
fn fetch(
    sandbox: &Path,
    uri: &str,
    variables: &[(&str, &str)],
    account: &Value,
) -> Result<(), String> {
    let spec = json!({
        "directory": sandbox,
        "items": [{"uri": uri, "executable": false, "extract": true, "output_file": null}],
        "frameworks_home": null,
        "account": account,
        "stall_timeout": 20_000,
    });
    let mut command = Command::new(env!("CARGO_BIN_EXE_agent-under-test"));
    for name in ["http_proxy", "https_proxy", "all_proxy", "no_proxy"] {
        command.env_remove(name).env_remove(name.to_uppercase());
    }
    let mut child = command
        .args(["launch", "--fetch"])
        .envs(variables.iter().copied())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(spec.to_string().as_bytes()).unwrap();
    drop(input);
    let output = child.wait_with_output().unwrap();
    match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8(output.stdout).unwrap()),
    }
}

/// Opens a port that must not be used: it accepts connections and never responds.
fn silent() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Serves one client, and returns the handler's result.
fn serve<T: Send + 'static>(
    client: impl FnOnce(TcpStream) -> T + Send + 'static,
) -> (String, JoinHandle<T>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let served = std::thread::spawn(move || client(listener.accept().unwrap().0));
    (address, served)
}

fn read_head(stream: &mut impl Read) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        head.push(byte[0]);
    }
    String::from_utf8(head).unwrap()
}

fn answer(stream: &mut impl Write, body: &str) {
    let length = body.len();
    let text = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{body}");
    stream.write_all(text.as_bytes()).unwrap();
    stream.flush().unwrap();
}

type Tls = StreamOwned<ServerConnection, TcpStream>;

/// Certificates of a host, and the file that makes clients trust them.
struct Host {
    config: Arc<ServerConfig>,
    trusted: tempfile::NamedTempFile,
}

impl Host {
    fn new(name: &str) -> Self {
        let made = rcgen::generate_simple_self_signed([name.to_string()]).unwrap();
        let trusted = tempfile::NamedTempFile::new().unwrap();
        fs::write(&trusted, made.cert.pem()).unwrap();
        let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], PrivateKeyDer::from(key))
            .unwrap();
        let config = Arc::new(config);
        Self { config, trusted }
    }

    fn trust(&self) -> (&str, &str) {
        ("SSL_CERT_FILE", self.trusted.path().to_str().unwrap())
    }
}

fn encrypted(config: &Arc<ServerConfig>, stream: TcpStream) -> Tls {
    StreamOwned::new(ServerConnection::new(Arc::clone(config)).unwrap(), stream)
}

#[test]
fn http_goes_through_the_proxy() {
    let sandbox = tempfile::tempdir().unwrap();
    let (proxy, served) = serve(|mut stream| {
        let head = read_head(&mut stream);
        answer(&mut stream, "by proxy");
        head
    });
    let proxy = format!("http://user:p%40ss@{proxy}");
    let variables = [("http_proxy", proxy.as_str())];
    let (_listener, server) = silent();
    let uri = format!("http://{server}/dir/f");
    fetch(sandbox.path(), &uri, &variables, &Value::Null).unwrap();
    assert_eq!(fs::read(sandbox.path().join("f")).unwrap(), b"by proxy");
    let head = served.join().unwrap();
    assert!(
        head.starts_with(&format!("GET {uri} HTTP/1.1\r\n")),
        "{head}"
    );
    // The header encodes `user:p@ss`.
    assert!(head.contains("Basic dXNlcjpwQHNz\r\n"), "{head}");
}

#[test]
fn https_is_tunnelled_through_the_proxy() {
    let sandbox = tempfile::tempdir().unwrap();
    let host = Host::new("127.0.0.1");
    let config = Arc::clone(&host.config);
    let (proxy, served) = serve(move |mut stream| {
        let connect = read_head(&mut stream);
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
        let mut stream = encrypted(&config, stream);
        let get = read_head(&mut stream);
        answer(&mut stream, "encrypted");
        (connect, get)
    });
    let proxy = format!("http://{proxy}");
    let variables = [("https_proxy", proxy.as_str()), host.trust()];
    let (_listener, server) = silent();
    let uri = format!("https://{server}/dir/f");
    fetch(sandbox.path(), &uri, &variables, &Value::Null).unwrap();
    assert_eq!(fs::read(sandbox.path().join("f")).unwrap(), b"encrypted");
    let (connect, get) = served.join().unwrap();
    assert!(
        connect.starts_with(&format!("CONNECT {server} ")),
        "{connect}"
    );
    assert!(get.starts_with("GET /dir/f "), "{get}");
}

#[test]
fn no_proxy_is_honoured() {
    let sandbox = tempfile::tempdir().unwrap();
    let (address, served) = serve(|mut stream| {
        let head = read_head(&mut stream);
        answer(&mut stream, "directly");
        head
    });
    let (_listener, proxy) = silent();
    let proxy = format!("http://{proxy}");
    let variables = [
        ("http_proxy", proxy.as_str()),
        ("no_proxy", "example.org,127.0.0.1"),
    ];
    let uri = format!("http://{address}/f");
    fetch(sandbox.path(), &uri, &variables, &Value::Null).unwrap();
    assert!(served.join().unwrap().starts_with("GET /f "));
}

#[test]
fn untrusted_certificate_is_rejected() {
    let sandbox = tempfile::tempdir().unwrap();
    let (host, other) = (Host::new("127.0.0.1"), Host::new("127.0.0.1"));
    let config = Arc::clone(&host.config);
    let (address, _) = serve(move |stream| encrypted(&config, stream).read(&mut [0]).is_err());
    let uri = format!("https://{address}/f");
    let text = fetch(sandbox.path(), &uri, &[other.trust()], &Value::Null).unwrap_err();
    assert!(text.contains("certificate"), "{text}");
}

#[test]
fn ftps_uses_implicit_tls() {
    let sandbox = tempfile::tempdir().unwrap();
    let host = Host::new("127.0.0.1");
    let config = Arc::clone(&host.config);
    let (address, served) = serve(move |stream| {
        let data = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = data.local_addr().unwrap().port();
        let passive = format!("227 Passive (127,0,0,1,{},{})", port / 256, port % 256);
        let mut control = BufReader::new(encrypted(&config, stream));
        let mut commands = Vec::new();
        control.get_mut().write_all(b"220 Ready\r\n").unwrap();
        let mut line = String::new();
        while control.read_line(&mut line).is_ok_and(|length| length > 0) {
            let answer = match &line[..4] {
                "USER" => "331 Password",
                "PASS" => "230 Hello",
                "PASV" => &passive,
                "RETR" => {
                    control.get_mut().write_all(b"150 Here it is\r\n").unwrap();
                    let mut data = encrypted(&config, data.accept().unwrap().0);
                    data.write_all(b"secret").unwrap();
                    data.conn.send_close_notify();
                    data.flush().unwrap();
                    "226 Done"
                }
                _ => "200 Yes",
            };
            commands.push(line.trim_end().to_string());
            line.clear();
            // The client may disconnect without QUIT.
            let _ = control
                .get_mut()
                .write_all(format!("{answer}\r\n").as_bytes());
        }
        commands
    });
    let uri = format!("ftps://{address}/f");
    fetch(sandbox.path(), &uri, &[host.trust()], &Value::Null).unwrap();
    assert_eq!(fs::read(sandbox.path().join("f")).unwrap(), b"secret");
    let commands = served.join().unwrap();
    assert!(commands.contains(&"PROT P".to_string()), "{commands:?}");
}

#[test]
fn unprivileged_user_extracts_archives_below_a_private_directory() {
    if caprock_process::prerequisites::skip_without_root() {
        // Only root can switch users.
        return;
    }
    let nobody = 65_534;
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    // The user may not enter the directory above the sandbox.
    let private = dir.path().join("private");
    let sandbox = private.join("work/sandbox");
    fs::create_dir_all(&sandbox).unwrap();
    fs::set_permissions(&private, fs::Permissions::from_mode(0o700)).unwrap();
    fs::write(private.join("other"), "").unwrap();
    std::os::unix::fs::chown(&sandbox, Some(nobody), Some(nobody)).unwrap();
    let mut builder = tar::Builder::new(Vec::new());
    for (name, kind, mode) in [
        ("a/", tar::EntryType::Directory, 0o555),
        ("a/b/", tar::EntryType::Directory, 0o500),
        ("a/b/file", tar::EntryType::Regular, 0o400),
    ] {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_size(0);
        builder.append_data(&mut header, name, &b""[..]).unwrap();
    }
    let archive = dir.path().join("a.tar");
    fs::write(&archive, builder.into_inner().unwrap()).unwrap();
    let account = json!({"uid": nobody, "gid": nobody, "groups": [nobody]});
    for _ in 0..2 {
        fetch(&sandbox, archive.to_str().unwrap(), &[], &account).unwrap();
        let of = |name: &str| sandbox.join(name).metadata().unwrap();
        assert_eq!(
            [of("a").mode() & 0o777, of("a/b").mode() & 0o777],
            [0o555, 0o500]
        );
        assert_eq!(of("a/b/file").uid(), nobody);
        assert_eq!(fs::read_dir(&sandbox).unwrap().count(), 2);
    }
    let other = private.join("other");
    assert!(fetch(&sandbox, other.to_str().unwrap(), &[], &account).is_err());
}
