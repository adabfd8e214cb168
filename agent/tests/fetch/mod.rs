//! Tests of the fetcher process, which takes proxies and certificates from its environment and runs
//! as the task's user.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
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
    run_fetcher(&spec, variables)
}

fn run_fetcher(spec: &Value, variables: &[(&str, &str)]) -> Result<(), String> {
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
        let provider = Arc::new(caprock_tls::provider());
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

/// A sandbox, and a shell script in the place of the Hadoop client.
struct Hadoop {
    dir: tempfile::TempDir,
    sandbox: PathBuf,
}

impl Hadoop {
    /// The script's arguments are the URI and the file, which must not exist, as with Hadoop.
    fn new(script: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let sandbox = dir.path().join("a sandbox:1");
        for name in ["bin", "cache", "a sandbox:1"] {
            let path = dir.path().join(name);
            fs::create_dir(&path).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o777)).unwrap();
        }
        let checks = r#"[ "$1 $2" = "fs -copyToLocal" ] && [ ! -e "$4" ] || exit 9; shift 2"#;
        let program = dir.path().join("bin/hadoop");
        fs::write(&program, format!("#!/bin/sh\n{checks}\n{script}\n")).unwrap();
        for path in [&program, dir.path()] {
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        Self { dir, sandbox }
    }

    fn spec(&self, uri: &str) -> Value {
        json!({
            "directory": self.sandbox,
            "items": [{"uri": uri, "executable": false, "extract": true}],
            "hadoop_home": self.dir.path(),
            "stall_timeout": 20_000,
        })
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.sandbox.join(name)).unwrap()
    }
}

#[test]
fn hadoop_client_is_found_by_the_flag_the_variable_or_the_path() {
    let hadoop = Hadoop::new(r#"echo "$1" >"$2""#);
    let home = hadoop.dir.path().to_str().unwrap();
    let bin = format!("{home}/bin");
    let missing = format!("{home}/missing");
    run_fetcher(&hadoop.spec("hdfs:///a/f"), &[("HADOOP_HOME", &missing)]).unwrap();
    assert_eq!(hadoop.read("f"), "hdfs:///a/f\n");

    let fetch = |uri, variables: &[(&str, &str)]| {
        fetch(&hadoop.sandbox, uri, variables, &Value::Null).map(|()| hadoop.read("f"))
    };
    assert_eq!(
        fetch("s3a://b/f", &[("HADOOP_HOME", home)]).unwrap(),
        "s3a://b/f\n"
    );
    let in_path = [("HADOOP_HOME", ""), ("PATH", &bin)];
    assert_eq!(fetch("viewfs://c/f", &in_path).unwrap(), "viewfs://c/f\n");
    let error = fetch("hdfs:///f", &[("HADOOP_HOME", &missing)]).unwrap_err();
    assert!(error.contains("--hadoop-home"), "{error}");
    assert_eq!(fs::read_dir(&hadoop.sandbox).unwrap().count(), 1);
}

#[test]
fn hadoop_downloads_are_cached_and_extracted_and_may_be_directories() {
    let hadoop = Hadoop::new(
        r#"case "$1" in
             *.gz) echo "process $$" | gzip >"$2" ;;
             *) mkdir "$2" && echo inner >"$2/file" ;;
           esac"#,
    );
    let cached = |uri: &str| {
        let mut spec = hadoop.spec(uri);
        spec["cache"] = json!(hadoop.dir.path().join("cache"));
        spec["items"][0]["cache"] = json!(true);
        run_fetcher(&spec, &[]).unwrap();
    };
    cached("hdfs:///a.gz");
    let first = hadoop.read("a");
    assert!(first.starts_with("process "), "{first}");
    fs::remove_file(hadoop.sandbox.join("a")).unwrap();
    cached("hdfs:///a.gz");
    assert_eq!(hadoop.read("a"), first);
    cached("hdfs:///conf");
    assert_eq!(hadoop.read("conf/file"), "inner\n");
}

#[test]
fn hadoop_error_is_reported_without_the_password() {
    let hadoop = Hadoop::new(
        r#"echo part >"$2"; echo noise
           echo "copyToLocal: $1: No such file" >&2; echo Usage >&2; exit 1"#,
    );
    let error = run_fetcher(&hadoop.spec("s3n://key:s3cret@b/f"), &[]).unwrap_err();
    assert!(error.contains("s3n://b/f: No such file"), "{error}");
    assert!(
        !error.contains("s3cret") && !error.contains("noise"),
        "{error}"
    );
    assert_eq!(fs::read_dir(&hadoop.sandbox).unwrap().count(), 0);
}

#[test]
fn hadoop_client_runs_as_the_user_without_the_agents_settings_and_processes() {
    if caprock_process::prerequisites::skip_without_root() {
        // Only root can switch users.
        return;
    }
    let hadoop = Hadoop::new(
        r#"case "$1" in */missing) exit 1 ;; esac
           [ -e /proc/self/exe ] && own=visible
           [ -e "/proc/$OTHER" ] || other=hidden
           echo "$(id -u) $USER $own $other ${CAPROCK_JOIN_TOKEN-unset} $HADOOP_CONF_DIR" >"$2""#,
    );
    let other = std::process::id().to_string();
    let variables = [
        ("OTHER", other.as_str()),
        ("CAPROCK_JOIN_TOKEN", "secret"),
        ("HADOOP_CONF_DIR", "conf"),
    ];
    let confined = |uri: &str| {
        let mut spec = hadoop.spec(uri);
        spec["account"] = json!({"uid": 65_534, "gid": 65_534, "groups": [65_534]});
        spec["hidden"] = json!(["/proc"]);
        run_fetcher(&spec, &variables)
    };
    confined("hdfs:///f").unwrap();
    assert_eq!(hadoop.read("f"), "65534 nobody visible hidden unset conf\n");
    let error = confined("hdfs:///missing").unwrap_err();
    assert!(error.contains("copyToLocal failed"), "{error}");
}
