//! Downloads from correct, faulty and unresponsive servers.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread::JoinHandle;

use caprock_model::DurationMs;

use super::{fetch_into, item, sandbox_and_source};
use crate::fetcher::{FetchSpec, fetch};

/// Serves one request, and returns its header.
fn serve(answer: impl FnOnce(&mut TcpStream) + Send + 'static) -> (String, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let served = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            head.push(byte[0]);
        }
        answer(&mut stream);
        String::from_utf8(head).unwrap()
    });
    (address, served)
}

fn serve_text(status: &str, headers: &str, body: &str) -> (String, JoinHandle<String>) {
    let length = body.len();
    let text = format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\n{headers}\r\n{body}");
    serve(move |stream| stream.write_all(text.as_bytes()).unwrap())
}

#[test]
fn http_url_is_downloaded() {
    let (sandbox, _) = sandbox_and_source();
    let (address, _) = serve_text("200 OK", "", "content");
    let uri = format!("http://{address}/dir/file.txt");
    fetch_into(sandbox.path(), &[item(uri)]).unwrap();
    let read = fs::read(sandbox.path().join("file.txt")).unwrap();
    assert_eq!(read, b"content");
}

#[test]
fn signed_url_is_stored_and_extracted_without_its_query() {
    let long = "0".repeat(300);
    for (query, is_of_job, expected) in [
        (long.as_str(), true, "a a.gz"),
        (long.as_str(), false, "a a.gz"),
        ("sig=x/", true, "a a.gz"),
        ("sig=x/y", true, "a a.gz"),
        ("sig=x", true, "a a.gz"),
        ("sig=x", false, "a.gz?sig=x"),
    ] {
        let (sandbox, _) = sandbox_and_source();
        let (address, served) = serve(|stream| {
            stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").unwrap();
            let empty = flate2::write::GzEncoder::new(stream, flate2::Compression::fast());
            empty.finish().unwrap();
        });
        let mut wanted = item(format!("http://{address}/a.gz?{query}"));
        wanted.is_of_job = is_of_job;
        fetch_into(sandbox.path(), &[wanted]).unwrap();
        assert!(served.join().unwrap().contains(query));
        let files = fs::read_dir(sandbox.path()).unwrap().map(Result::unwrap);
        let mut names = Vec::from_iter(files.map(|it| it.file_name().into_string().unwrap()));
        names.sort();
        assert_eq!(names.join(" "), expected, "{query}");
    }
}

#[test]
fn archive_that_cannot_be_extracted_does_not_stay_in_the_cache() {
    for (name, is_kept) in [("page.html", true), ("app.tar.gz", false)] {
        let (sandbox, cache) = sandbox_and_source();
        let (address, _) = serve_text("200 OK", "", "<html>Please log in</html>");
        let mut wanted = item(format!("http://{address}/{name}"));
        wanted.cache = true;
        let fetched = fetch(&FetchSpec {
            cache: Some(cache.path().into()),
            ..super::spec_of(sandbox.path(), &[wanted])
        });
        assert_eq!(fetched.is_ok(), is_kept, "{fetched:?}");
        let entries = fs::read_dir(cache.path()).unwrap().count();
        assert_eq!(entries, usize::from(is_kept), "{name}");
    }
}

#[test]
fn http_errors_are_reported() {
    let (sandbox, _) = sandbox_and_source();
    let (address, _) = serve_text("404 Not Found", "", "");
    let uri = format!("http://{address}/file.txt");
    let text = fetch_into(sandbox.path(), &[item(uri)])
        .unwrap_err()
        .to_string();
    assert!(text.ends_with("received HTTP return code 404"), "{text}");
}

#[test]
fn truncated_body_fails_the_download() {
    let (sandbox, _) = sandbox_and_source();
    let (address, _) = serve(|stream| {
        let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf";
        stream.write_all(answer).unwrap();
    });
    let uri = format!("http://{address}/file.txt");
    let text = fetch_into(sandbox.path(), &[item(uri)])
        .unwrap_err()
        .to_string();
    assert!(text.contains("Error downloading resource: "), "{text}");
}

#[test]
fn credentials_in_a_url_are_decoded_and_never_shown() {
    let (sandbox, _) = sandbox_and_source();
    let (address, served) = serve_text("200 OK", "", "x");
    let uri = format!("http://us%20er:p%40ss@{address}/f");
    fetch_into(sandbox.path(), &[item(uri)]).unwrap();
    let head = served.join().unwrap().to_lowercase();
    // The header encodes `us er:p@ss`.
    let sent = "authorization: basic dxmgzxi6cebzcw==";
    assert!(head.contains(sent), "{head}");

    let (address, _) = serve_text("401 Unauthorized", "", "");
    let uri = format!("http://user:secret@{address}/f");
    let text = fetch_into(sandbox.path(), &[item(uri)])
        .unwrap_err()
        .to_string();
    assert!(
        !text.contains("secret") && text.contains(&address),
        "{text}"
    );
}

#[test]
fn redirects_are_followed() {
    let (sandbox, _) = sandbox_and_source();
    let (target, served) = serve_text("200 OK", "", "there");
    let location = format!("Location: http://{target}/other\r\n");
    let (address, _) = serve_text("302 Found", &location, "");
    fetch_into(sandbox.path(), &[item(format!("http://{address}/f"))]).unwrap();
    assert_eq!(fs::read(sandbox.path().join("f")).unwrap(), b"there");
    assert!(served.join().unwrap().starts_with("GET /other "));
}

#[test]
fn stalled_download_times_out() {
    let beginnings = ["", "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf"];
    for beginning in beginnings {
        let (sandbox, _) = sandbox_and_source();
        let (address, served) = serve(move |stream| {
            stream.write_all(beginning.as_bytes()).unwrap();
            // Block until the client disconnects.
            let _ = stream.read(&mut [0]);
        });
        let text = fetch(&FetchSpec {
            stall_timeout: DurationMs(300),
            ..super::spec_of(sandbox.path(), &[item(format!("http://{address}/f"))])
        });
        let text = text.unwrap_err().to_string();
        assert!(text.ends_with("no data received for 300ms"), "{text}");
        served.join().unwrap();
    }
}

/// Starts an FTP server for one client and one file. Returns the commands that it received.
fn serve_ftp(file: &'static str, content: &'static [u8]) -> (String, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let served = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let data = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = data.local_addr().unwrap().port();
        let passive = format!("227 Passive (127,0,0,1,{},{})", port / 256, port % 256);
        let mut commands = Vec::new();
        let lines = BufReader::new(stream.try_clone().unwrap()).lines();
        stream.write_all(b"220 Ready\r\n").unwrap();
        for line in lines.map_while(Result::ok) {
            let answer = match line.split_once(' ').unwrap_or((&line, "")) {
                ("USER", _) => "331 Password",
                ("PASS", _) => "230 Hello",
                ("TYPE", "I") => "200 Binary",
                ("PASV", _) => &passive,
                ("RETR", name) if name == file => {
                    stream.write_all(b"150 Here it is\r\n").unwrap();
                    data.accept().unwrap().0.write_all(content).unwrap();
                    "226 Done"
                }
                ("RETR", _) => "550 No such file",
                _ => "502 What?",
            };
            commands.push(line);
            // The client may disconnect without QUIT.
            let _ = stream.write_all(format!("{answer}\r\n").as_bytes());
        }
        commands
    });
    (address, served)
}

#[test]
fn ftp_url_is_downloaded() {
    let (sandbox, _) = sandbox_and_source();
    let (address, served) = serve_ftp("dir/a b.bin", b"\x00\r\n\xff");
    let mut wanted = item(format!("ftp://us%20er:p%40ss@{address}/dir/a%20b.bin"));
    wanted.output_file = Some("f".into());
    fetch_into(sandbox.path(), &[wanted]).unwrap();
    assert_eq!(fs::read(sandbox.path().join("f")).unwrap(), b"\x00\r\n\xff");
    let commands = served.join().unwrap();
    assert_eq!(commands[..2], ["USER us er", "PASS p@ss"]);
}

#[test]
fn ftp_errors_are_reported() {
    let (sandbox, _) = sandbox_and_source();
    let (address, _) = serve_ftp("there", b"");
    let uri = format!("ftp://{address}/missing");
    let text = fetch_into(sandbox.path(), &[item(uri)])
        .unwrap_err()
        .to_string();
    assert!(text.contains("received FTP return code 550"), "{text}");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let uri = format!("ftp://{address}/a%0D%0ADELE%20b");
    let text = fetch_into(sandbox.path(), &[item(uri)])
        .unwrap_err()
        .to_string();
    assert!(text.ends_with("characters that FTP cannot send"), "{text}");
}

#[test]
fn errors_do_not_show_the_signature_in_the_name_of_a_file() {
    for query in ["sig=secret", "sig=secret&f=b.zip", "sig=x/secret.tar.gz"] {
        let (sandbox, _) = sandbox_and_source();
        let (address, _) = serve_text("200 OK", "", "not an archive");
        if query == "sig=secret" {
            // The download cannot replace a directory.
            fs::create_dir(sandbox.path().join("a.gz?sig=secret")).unwrap();
        }
        let mut wanted = item(format!("http://{address}/a.gz?{query}"));
        wanted.is_of_job = query != "sig=secret";
        let error = fetch_into(sandbox.path(), &[wanted]).unwrap_err();
        assert!(!error.to_string().contains("secret"), "{error}");
    }
}

#[test]
fn archive_that_only_the_query_names_is_extracted_for_a_job() {
    let (sandbox, _) = sandbox_and_source();
    let (address, _) = serve(|stream| {
        stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").unwrap();
        let mut header = tar::Header::new_gnu();
        header.set_size(0);
        header.set_mode(0o644);
        let mut archive = tar::Builder::new(stream);
        archive.append_data(&mut header, "app", &b""[..]).unwrap();
        archive.finish().unwrap();
    });
    let mut wanted = item(format!("http://{address}/get?file=app.tar"));
    wanted.is_of_job = true;
    fetch_into(sandbox.path(), &[wanted]).unwrap();
    assert!(sandbox.path().join("get").exists() && sandbox.path().join("app").exists());
}

#[test]
fn download_of_a_job_does_not_replace_one_with_another_query() {
    let (sandbox, _) = sandbox_and_source();
    let (address, _) = serve_text("200 OK", "", "first");
    let parts = [1, 2].map(|part| {
        let mut wanted = item(format!("http://{address}/rows.csv?part={part}"));
        wanted.is_of_job = true;
        wanted
    });
    let error = fetch_into(sandbox.path(), &parts).unwrap_err();
    assert!(error.to_string().contains("'destination'"), "{error}");
}
