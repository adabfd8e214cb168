//! Test support: images that are built in memory, and a loopback registry that serves them. It can
//! require passwords or tokens, and inject faults.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tar::{Builder, EntryType, Header};

use crate::digest;

/// Debian's package `busybox-static`.
const BUSYBOX: &str = "/bin/busybox";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const TOKEN: &str = "a-token-of-the-test";

/// An image under construction.
#[derive(Debug, Clone)]
pub struct TestImage {
    layers: Vec<Layer>,
    /// The image configuration, with fields such as `Env`, `Cmd` and `User`.
    pub config: Value,
}

#[derive(Debug, Clone)]
struct Layer {
    media_type: &'static str,
    plain: String,
    packed: Vec<u8>,
}

/// The compression of a layer.
#[derive(Debug, Clone, Copy)]
pub enum Packing {
    Plain,
    Gzip,
    Zstd,
}

impl Default for TestImage {
    fn default() -> Self {
        Self {
            layers: Vec::new(),
            config: json!({"Env": ["PATH=/bin"]}),
        }
    }
}

impl TestImage {
    /// Builds an image with BusyBox and all its applets, the users `root` and `nobody`, and a shell
    /// as its command.
    pub fn busybox() -> Self {
        let program = fs::read(BUSYBOX)
            .unwrap_or_else(|error| panic!("{BUSYBOX}, of the package busybox-static: {error}"));
        let names = std::process::Command::new(BUSYBOX).arg("--list").output();
        let names = String::from_utf8(names.expect("busybox runs").stdout).expect("names");
        let mut files = Files::default()
            .dir("bin", 0o755)
            .dir("tmp", 0o1777)
            .dir("etc", 0o755)
            .file(
                "etc/passwd",
                b"root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n",
            )
            .file("etc/group", b"root:x:0:\nnogroup:x:65534:\n")
            .program("bin/busybox", &program);
        for name in names.lines().filter(|name| *name != "busybox") {
            files = files.link(&format!("bin/{name}"), "busybox");
        }
        let mut image = Self::default().layer(files, Packing::Gzip);
        image.config["Cmd"] = json!(["sh"]);
        image
    }

    pub fn layer(mut self, files: Files, packing: Packing) -> Self {
        let plain = files.tar.into_inner().expect("a layer in memory");
        let digest = digest::of(&plain);
        let packed = match packing {
            Packing::Plain => plain,
            Packing::Gzip => {
                let fast = flate2::Compression::fast();
                let mut encoder = flate2::write::GzEncoder::new(Vec::new(), fast);
                encoder.write_all(&plain).expect("in memory");
                encoder.finish().expect("in memory")
            }
            Packing::Zstd => zstd::encode_all(&plain[..], 1).expect("in memory"),
        };
        self.layers.push(Layer {
            media_type: match packing {
                Packing::Plain => "application/vnd.oci.image.layer.v1.tar",
                Packing::Gzip => "application/vnd.oci.image.layer.v1.tar+gzip",
                Packing::Zstd => "application/vnd.oci.image.layer.v1.tar+zstd",
            },
            plain: digest,
            packed,
        });
        self
    }

    /// Returns the digests of the packed layers, lowest first.
    pub fn layers(&self) -> Vec<String> {
        let layers = self.layers.iter();
        layers.map(|layer| digest::of(&layer.packed)).collect()
    }

    /// Returns a packed layer.
    pub fn content(&self, number: usize) -> Vec<u8> {
        self.layers[number].packed.clone()
    }

    fn config_file(&self) -> Vec<u8> {
        let architecture = oci_spec::image::Arch::default().to_string();
        let plain: Vec<&String> = self.layers.iter().map(|layer| &layer.plain).collect();
        let config = json!({
            "architecture": architecture,
            "os": "linux",
            "config": self.config,
            "rootfs": {"type": "layers", "diff_ids": plain},
        });
        config.to_string().into_bytes()
    }

    fn manifest(&self) -> Vec<u8> {
        let describe = |bytes: &[u8], kind: &str| {
            let digest = digest::of(bytes);
            json!({"mediaType": kind, "digest": digest, "size": bytes.len()})
        };
        let layers = self.layers.iter();
        let layers = layers.map(|layer| describe(&layer.packed, layer.media_type));
        let config = describe(
            &self.config_file(),
            "application/vnd.oci.image.config.v1+json",
        );
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": config,
            "layers": layers.collect::<Vec<_>>(),
        });
        manifest.to_string().into_bytes()
    }

    /// Writes the image as an OCI layout, under a name or a tag.
    pub fn write_layout(&self, dir: &Path, name: &str) {
        let blobs = dir.join("blobs/sha256");
        fs::create_dir_all(&blobs).expect("a directory");
        let manifest = self.manifest();
        let config = self.config_file();
        let packed = self.layers.iter().map(|layer| &layer.packed);
        for bytes in packed.chain([&manifest, &config]) {
            let digest = digest::of(bytes);
            fs::write(blobs.join(&digest["sha256:".len()..]), bytes).expect("a file");
        }
        let index = json!({"schemaVersion": 2, "manifests": [{
            "mediaType": MANIFEST,
            "digest": digest::of(&manifest),
            "size": manifest.len(),
            "annotations": {"org.opencontainers.image.ref.name": name},
        }]});
        let layout = json!({"imageLayoutVersion": "1.0.0"});
        fs::write(dir.join("index.json"), index.to_string()).expect("a file");
        fs::write(dir.join("oci-layout"), layout.to_string()).expect("a file");
    }
}

/// The files of a layer.
pub struct Files {
    tar: Builder<Vec<u8>>,
}

impl std::fmt::Debug for Files {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Files({} bytes)", self.tar.get_ref().len())
    }
}

impl Default for Files {
    fn default() -> Self {
        let tar = Builder::new(Vec::new());
        Self { tar }
    }
}

impl Files {
    pub fn file(self, path: &str, content: &[u8]) -> Self {
        self.add(EntryType::Regular, path, 0o644, content)
    }

    pub fn program(self, path: &str, content: &[u8]) -> Self {
        self.add(EntryType::Regular, path, 0o755, content)
    }

    pub fn dir(self, path: &str, mode: u32) -> Self {
        self.add(EntryType::Directory, path, mode, b"")
    }

    pub fn link(mut self, path: &str, target: &str) -> Self {
        let mut header = header(EntryType::Symlink, 0o777, 0);
        let added = self.tar.append_link(&mut header, path, target);
        added.expect("a link");
        self
    }

    fn add(mut self, kind: EntryType, path: &str, mode: u32, content: &[u8]) -> Self {
        let mut header = header(kind, mode, content.len() as u64);
        let added = self.tar.append_data(&mut header, path, content);
        added.expect("an entry");
        self
    }
}

fn header(kind: EntryType, mode: u32, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size);
    header
}

/// The registry's authentication.
#[derive(Debug, Clone, Default)]
pub enum Access {
    #[default]
    Everybody,
    /// Requires this user name and password.
    Password(String, String),
    /// Requires a token. It is issued for this password or identity token, or to anyone if both are
    /// `None`.
    Token(Option<(String, String)>, Option<String>),
}

/// A client's request.
#[derive(Debug, Clone)]
pub struct Request {
    pub method: String,
    /// The path, including the query.
    pub path: String,
    /// The names are in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

#[derive(Debug, Clone, Default)]
pub struct Answer {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    pub then: Then,
}

/// How a response ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Then {
    #[default]
    Whole,
    /// The connection breaks after this many bytes of the body.
    Break(usize),
    /// The response stalls after this many bytes.
    Stall(usize),
}

type Hook = Arc<dyn Fn(&Request, Answer) -> Answer + Send + Sync>;

/// A registry. Its threads end with the process.
pub struct TestRegistry {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    access: Access,
    address: String,
    /// Contents and media types by request path.
    contents: Mutex<BTreeMap<String, (String, Vec<u8>)>>,
    hook: Mutex<Option<Hook>>,
    requests: Mutex<Vec<Request>>,
}

impl std::fmt::Debug for TestRegistry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TestRegistry({})", self.address)
    }
}

impl TestRegistry {
    pub fn start(access: Access) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let shared = Arc::new(Shared {
            access,
            address: address.to_string(),
            ..Shared::default()
        });
        let served = Arc::clone(&shared);
        thread::spawn(move || {
            for connection in listener.incoming().flatten() {
                let served = Arc::clone(&served);
                // Clients may disconnect at any time.
                thread::spawn(move || served.serve(&connection));
            }
        });
        Self { address, shared }
    }

    /// Returns `127.0.0.1:PORT`, the prefix of the registry's image names.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Stores an image as `REPOSITORY:TAG`, and returns its full name.
    pub fn push(&self, name: &str, image: &TestImage) -> String {
        let (repository, tag) = name.split_once(':').unwrap_or((name, "latest"));
        let (manifest, config) = (image.manifest(), image.config_file());
        let digest = digest::of(&manifest);
        self.put(
            &format!("{repository}/manifests/{tag}"),
            MANIFEST,
            &manifest,
        );
        self.put(
            &format!("{repository}/manifests/{digest}"),
            MANIFEST,
            &manifest,
        );
        let packed = image.layers.iter().map(|layer| &layer.packed);
        for blob in packed.chain([&config]) {
            let path = format!("{repository}/blobs/{}", digest::of(blob));
            self.put(&path, "application/octet-stream", blob);
        }
        format!("{}/{name}", self.address)
    }

    /// Stores an index under a name. Its images must already be in the same repository.
    pub fn push_index(&self, name: &str, images: &[(&TestImage, Value)]) -> String {
        let (repository, tag) = name.split_once(':').expect("a tag");
        let entries = images.iter().map(|(image, platform)| {
            let manifest = image.manifest();
            json!({
                "mediaType": MANIFEST,
                "digest": digest::of(&manifest),
                "size": manifest.len(),
                "platform": platform,
            })
        });
        let entries: Vec<Value> = entries.collect();
        let index = json!({"schemaVersion": 2, "manifests": entries}).to_string();
        self.put(
            &format!("{repository}/manifests/{tag}"),
            INDEX,
            index.as_bytes(),
        );
        format!("{}/{name}", self.address)
    }

    /// Serves arbitrary content at `/v2/PATH`.
    pub fn put(&self, path: &str, media_type: &str, content: &[u8]) {
        let mut contents = self.shared.contents.lock().expect("no panic");
        let content = (media_type.to_owned(), content.to_vec());
        contents.insert(format!("/v2/{path}"), content);
    }

    /// Alters all later responses.
    pub fn change(&self, hook: impl Fn(&Request, Answer) -> Answer + Send + Sync + 'static) {
        *self.shared.hook.lock().expect("no panic") = Some(Arc::new(hook));
    }

    /// Returns all requests so far.
    pub fn requests(&self) -> Vec<Request> {
        self.shared.requests.lock().expect("no panic").clone()
    }
}

impl Shared {
    fn serve(&self, connection: &TcpStream) {
        let Some(request) = read(connection) else {
            return;
        };
        self.requests
            .lock()
            .expect("no panic")
            .push(request.clone());
        let mut answer = self.answer(&request);
        // The hook may block while other requests are served.
        let hook = self.hook.lock().expect("no panic").clone();
        if let Some(hook) = hook {
            answer = hook(&request, answer);
        }
        // A client may disconnect early.
        let _ = write(connection, &answer);
    }

    fn answer(&self, request: &Request) -> Answer {
        let (path, _) = request.path.split_once('?').unwrap_or((&request.path, ""));
        if path == "/token" {
            return self.token(request);
        }
        let shown = request.headers.get("authorization").map(String::as_str);
        let asked = match &self.access {
            Access::Everybody => None,
            Access::Password(user, password) => {
                (shown != Some(&basic(user, password))).then(|| "Basic realm=\"test\"".to_owned())
            }
            Access::Token(..) => (shown != Some(&format!("Bearer {TOKEN}"))).then(|| {
                let address = &self.address;
                format!("Bearer realm=\"http://{address}/token\",service=\"test, it is\"")
            }),
        };
        if let Some(asked) = asked {
            return Answer {
                status: 401,
                headers: vec![("WWW-Authenticate".into(), asked)],
                body: error("UNAUTHORIZED", "authentication required"),
                ..Answer::default()
            };
        }
        if path == "/v2/" {
            return ok("application/json", b"{}");
        }
        match self.contents.lock().expect("no panic").get(path) {
            Some((media_type, content)) => part(request, ok(media_type, content)),
            None => Answer {
                status: 404,
                body: error("MANIFEST_UNKNOWN", "manifest unknown"),
                ..Answer::default()
            },
        }
    }

    fn token(&self, request: &Request) -> Answer {
        let shown = request.headers.get("authorization");
        let given = match &self.access {
            Access::Token(Some((user, password)), _) if request.method == "GET" => {
                shown == Some(&basic(user, password))
            }
            Access::Token(_, Some(identity)) => {
                let field = format!("refresh_token={identity}");
                request.body.split('&').any(|part| part == field)
            }
            _ => true,
        };
        if given {
            return ok(
                "application/json",
                json!({"token": TOKEN}).to_string().as_bytes(),
            );
        }
        Answer {
            status: 401,
            body: error("UNAUTHORIZED", "wrong user or password"),
            ..Answer::default()
        }
    }
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

fn error(code: &str, message: &str) -> Vec<u8> {
    let errors = json!({"errors": [{"code": code, "message": message}]});
    errors.to_string().into_bytes()
}

fn ok(media_type: &str, content: &[u8]) -> Answer {
    Answer {
        status: 200,
        headers: vec![("Content-Type".into(), media_type.into())],
        body: content.to_vec(),
        ..Answer::default()
    }
}

/// Serves a range request.
fn part(request: &Request, mut answer: Answer) -> Answer {
    let range = request.headers.get("range");
    let from = range.and_then(|range| {
        range
            .strip_prefix("bytes=")?
            .strip_suffix('-')?
            .parse()
            .ok()
    });
    if let Some(from) = from {
        answer.status = 206;
        answer.body = answer.body.split_off(from);
    }
    answer
}

fn read(connection: &TcpStream) -> Option<Request> {
    let mut input = BufReader::new(connection);
    let mut line = String::new();
    input.read_line(&mut line).ok()?;
    let mut words = line.split(' ');
    let (method, path) = (words.next()?.to_owned(), words.next()?.to_owned());
    let mut headers = BTreeMap::new();
    loop {
        let mut line = String::new();
        input.read_line(&mut line).ok()?;
        match line.trim_end().split_once(": ") {
            Some((name, value)) => headers.insert(name.to_ascii_lowercase(), value.to_owned()),
            None => break,
        };
    }
    let length = headers
        .get("content-length")
        .and_then(|text| text.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    input.read_exact(&mut body).ok()?;
    Some(Request {
        method,
        path,
        headers,
        body: String::from_utf8(body).ok()?,
    })
}

fn write(mut connection: &TcpStream, answer: &Answer) -> std::io::Result<()> {
    let mut head = format!(
        "HTTP/1.1 {} x\r\nConnection: close\r\nContent-Length: {}\r\n",
        answer.status,
        answer.body.len()
    );
    for (name, value) in &answer.headers {
        head += &format!("{name}: {value}\r\n");
    }
    connection.write_all(head.as_bytes())?;
    connection.write_all(b"\r\n")?;
    match answer.then {
        Then::Whole => connection.write_all(&answer.body),
        Then::Break(bytes) => connection.write_all(&answer.body[..bytes]),
        Then::Stall(bytes) => {
            connection.write_all(&answer.body[..bytes])?;
            // Stall until the client disconnects.
            connection.set_read_timeout(Some(Duration::from_secs(60)))?;
            connection.read(&mut [0]).map(drop)
        }
    }
}
