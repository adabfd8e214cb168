//! Tests with files in common formats, from `tests/files`.

use std::fs;

use super::*;

fn sample(name: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR"));
    directory.join("tests/files").join(name)
}

fn read(certificate: &str, key: Option<&str>) -> Result<Material, FilesError> {
    let files = Files {
        certificate: Some(sample(certificate)),
        key: key.map(sample),
        authorities: Some(sample("ca.pem")),
        roles: Roles::default(),
    };
    files.read()
}

#[test]
fn all_supported_key_and_certificate_formats_load() {
    for (certificate, key) in [
        ("rsa.pem", "rsa.key"),
        ("ec.pem", "ec.key"),
        ("ec.pem", "ec.pkcs8"),
        ("ec.der", "ec.key"),
    ] {
        let material = read(certificate, Some(key)).expect(certificate);
        let tls = Tls::new(crate::Mode::Require).unwrap();
        tls.replace_files(material).expect(certificate);
    }
}

#[test]
fn error_names_the_file_and_the_fix() {
    for (certificate, key, named, cure) in [
        ("ec.pem", Some("rsa.key"), "ec.pem", "belongs to the key in"),
        ("ec.pem", None, "ec.pem", "only certificates"),
        ("ec.key", None, "ec.key", "only a key"),
        (
            "ec.pem",
            Some("encrypted.key"),
            "encrypted.key",
            "openssl pkey",
        ),
        ("ec.p12", None, "ec.p12", "openssl pkcs12"),
        ("ec.p7b", None, "ec.p7b", "openssl pkcs7"),
        ("trusted.pem", None, "trusted.pem", "openssl x509"),
        ("missing.pem", None, "missing.pem", "No such file"),
    ] {
        let error = read(certificate, key).map(|_| ()).unwrap_err().to_string();
        let file = sample(named).display().to_string();
        assert!(error.starts_with(&file) && error.contains(cure), "{error}");
    }
}

/// Loads a file that holds a key and a chain in any order, with the changes that editors and chat
/// tools make.
#[test]
fn combined_file_loads_after_reformatting_by_editors() {
    let part = |name: &str| fs::read_to_string(sample(name)).unwrap();
    let text = [
        part("ca.pem"),
        part("ec.key"),
        "Hello\n".to_owned(),
        part("ec.pem"),
    ]
    .concat();
    let marked = format!("\u{feff}{text}");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
    let saved: [Vec<u8>; 7] = [
        text.clone().into_bytes(),
        marked.clone().into_bytes(),
        text.replace('\n', "\r\n").into_bytes(),
        text.replace('\n', "\r").into_bytes(),
        text.replace('\n', "  \n    ").into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ];
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("all.pem");
    for (place, content) in saved.into_iter().enumerate() {
        fs::write(&path, content).unwrap();
        let files = Files {
            certificate: Some(path.clone()),
            ..Files::default()
        };
        let own = files.read().expect("it can be read").own.unwrap();
        let first = Certificate::read(&own.chain[0]).unwrap();
        assert!(first.hosts.contains("m1.example.com"), "file {place}");
    }
}
