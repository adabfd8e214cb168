//! Reads flag values that are either a file name or inline JSON, as in Mesos, and text files as
//! editors save them: in UTF-8 or UTF-16, with or without a byte-order mark.

use std::io::{self, Read};
use std::path::Path;

use encoding_rs::UTF_8;

/// Returns inline JSON unchanged, or the content of the file that a path or `file://` URL names.
pub fn read(value: &str) -> io::Result<String> {
    match file_of(value) {
        Some(path) => read_file(path),
        None => Ok(value.to_owned()),
    }
}

/// Reads a value like [`read`], but for binary content such as keys.
pub fn read_bytes(value: &str) -> io::Result<Vec<u8>> {
    match file_of(value) {
        Some(path) => bytes_of(path),
        None => Ok(value.as_bytes().to_owned()),
    }
}

/// Reads a text file that a user wrote.
///
/// # Errors
/// Fails if the file cannot be read or decoded. The error names the file and, for an unsupported
/// encoding, the first invalid line and the fix.
pub fn read_file(path: &Path) -> io::Result<String> {
    text_of(&bytes_of(path)?, &format!("'{}'", path.display()))
}

/// Reads a text file like [`read_file`], or standard input for `-`. Returns a name for messages,
/// and the text.
pub fn read_argument(path: &Path) -> io::Result<(String, String)> {
    if path.as_os_str() != "-" {
        return Ok((path.display().to_string(), read_file(path)?));
    }
    // Opening /dev/stdin fails for a socket, and for a pipe that belongs to another user.
    let (name, mut bytes) = ("standard input", Vec::new());
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{name}: {error}"));
    io::stdin().read_to_end(&mut bytes).map_err(named)?;
    Ok((name.to_owned(), text_of(&bytes, name)?))
}

fn text_of(bytes: &[u8], name: &str) -> io::Result<String> {
    decode(bytes).map_err(|line| {
        let text = format!(
            "{name} is not UTF-8, first in line {line}. Save it as UTF-8: in an editor by \"Save \
             as\", or with `iconv -f CP1252 -t UTF-8`"
        );
        io::Error::new(io::ErrorKind::InvalidData, text)
    })
}

/// Returns the value to show to operators: a file name, but never inline content, which may be
/// secret.
pub fn shown(value: &str) -> String {
    match file_of(value) {
        Some(_) => value.to_owned(),
        None => "<inline>".to_owned(),
    }
}

/// Returns whether a value names a file that can be read a second time, unlike a pipe. A missing
/// file counts as one, so that reading it reports the error.
pub fn can_read_again(value: &str) -> bool {
    let is_stream = |found: std::fs::Metadata| !found.is_file() && !found.is_dir();
    file_of(value).is_some_and(|path| !path.metadata().is_ok_and(is_stream))
}

fn file_of(value: &str) -> Option<&Path> {
    let inline = value.trim_start().starts_with(['{', '[']);
    let path = value.strip_prefix("file://").unwrap_or(value);
    (!inline).then(|| Path::new(path))
}

fn bytes_of(path: &Path) -> io::Result<Vec<u8>> {
    let named = |error: io::Error| {
        let text = format!("'{}': {error}", path.display());
        io::Error::new(error.kind(), text)
    };
    std::fs::read(path).map_err(named)
}

/// Decodes UTF-8, or UTF-16 with a byte-order mark. Otherwise returns the number of the first
/// invalid line, because guessing a code page could silently change a secret.
fn decode(bytes: &[u8]) -> Result<String, usize> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    // ASCII text in UTF-16 without a mark is also valid UTF-8, but contains NUL bytes.
    match text.find(|c| c == '\0' || (is_malformed && c == char::REPLACEMENT_CHARACTER)) {
        Some(at) => Err(1 + text[..at].matches('\n').count()),
        None => Ok(text.into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn byte_order_marks_and_utf16_are_decoded() {
        let text = "grün\r\n";
        let marked = format!("\u{feff}{text}");
        let saved = [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ];
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        for bytes in saved {
            std::fs::write(&path, &bytes).unwrap();
            assert_eq!(read(path.to_str().unwrap()).unwrap(), text, "{bytes:?}");
        }
    }

    #[test]
    fn unknown_encoding_error_names_the_line_and_the_fix() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let unmarked = utf16("alice wonder\n", u16::to_le_bytes);
        for (bytes, line) in [(&b"a b\ngr\xfcn x\n"[..], "line 2"), (&unmarked, "line 1")] {
            std::fs::write(&path, bytes).unwrap();
            let error = read_file(&path).unwrap_err().to_string();
            assert!(error.contains(line) && error.contains("UTF-8"), "{error}");
            assert_eq!(read_bytes(path.to_str().unwrap()).unwrap(), bytes);
        }
    }
}
