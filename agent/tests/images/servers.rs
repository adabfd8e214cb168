//! Debian's nginx, PostgreSQL and Redis, packed into images that are set up like the official ones.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use caprock_images::testing::{Files, Packing, TestImage};
use serde_json::json;

use super::is_clean;
use super::support::{docker, log, serve, stop, wait_for_log, with_resources, world_of};

fn sh(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{script}: {stderr}");
    String::from_utf8(output.stdout).unwrap()
}

/// Builds an image from BusyBox, binaries of the host (shell patterns) with their libraries, and
/// additional files.
fn image_with(binaries: &str, mut files: Files) -> TestImage {
    // The image searches only the system's directories, and the host may prefer another GCC's.
    let paths = sh(&format!(
        "ls {binaries}; LD_LIBRARY_PATH=/lib/$(uname -m)-linux-gnu ldd {binaries} \
         | grep -o '/[^ ]* (' | tr -d ' ('"
    ));
    for path in paths.lines().collect::<BTreeSet<_>>() {
        files = files.program(&path[1..], &fs::read(path).unwrap());
    }
    TestImage::busybox().layer(files, Packing::Plain)
}

fn free_port() -> u16 {
    caprock_local_cluster::free_ports(1).unwrap()[0]
}

fn exchange(port: u16, request: &str) -> String {
    let mut connection = TcpStream::connect(("127.0.0.1", port)).unwrap();
    connection
        .set_read_timeout(Some(super::super::DEADLINE))
        .unwrap();
    connection.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn nginx_logs_through_links_and_shuts_down_gracefully() {
    let port = free_port();
    let config = format!(
        "daemon off; pid /tmp/nginx.pid; error_log /var/log/nginx/error.log notice; events {{}}
        http {{ access_log /var/log/nginx/access.log;
            server {{ listen 127.0.0.1:{port}; return 200 hello; }} }}"
    );
    let files = Files::default()
        .file("etc/nginx/nginx.conf", config.as_bytes())
        .dir("var/lib/nginx", 0o777)
        .link("var/log/nginx/access.log", "/dev/stdout")
        .link("var/log/nginx/error.log", "/dev/stderr");
    let mut image = image_with("/usr/sbin/nginx", files);
    image.config = json!({"User": "nobody", "Cmd": ["nginx"], "StopSignal": "SIGQUIT"});
    let Some((mut world, _images)) = world_of(&image, &[]).await else {
        return;
    };
    serve(
        &mut world,
        docker("t1", "custom", &[], ""),
        "start worker process ",
    )
    .await;
    assert!(exchange(port, "GET /page HTTP/1.0\r\n\r\n").ends_with("hello"));
    assert!(stop(&mut world, "t1").await.contains("GET /page"));
    let errors = log(&world, "t1", "stderr");
    assert_eq!(errors.matches("(SIGQUIT) received").count(), 1, "{errors}");
    assert!(errors.contains("exited with code 0"), "{errors}");
    is_clean(world.work.path());
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_saves_to_its_volume_when_it_is_stopped() {
    let port = free_port();
    let mut image = image_with("/usr/bin/redis-server", Files::default().dir("data", 0o777));
    let server = json!([
        "redis-server",
        "--bind",
        "127.0.0.1",
        "--port",
        port.to_string()
    ]);
    image.config = json!({"User": "nobody", "Cmd": server, "WorkingDir": "/data",
        "Volumes": {"/data": {}}});
    let Some((mut world, _images)) = world_of(&image, &[]).await else {
        return;
    };
    for (id, request, response) in [
        ("t1", "SET key kept", "+OK"),
        ("t2", "GET key", "$4\r\nkept"),
    ] {
        let task = docker(
            id,
            "custom",
            &[("volume", "redis:/data"), ("read-only", "true")],
            "",
        );
        serve(&mut world, task, "Ready to accept connections").await;
        assert!(exchange(port, &format!("{request}\r\nQUIT\r\n")).starts_with(response));
        assert!(stop(&mut world, id).await.contains("bye bye"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn postgresql_finishes_a_transaction_during_a_smart_shutdown() {
    let version = sh("ls /usr/lib/postgresql | sort -n | tail -n 1");
    let (version, port) = (version.trim(), free_port());
    let home = format!("/usr/lib/postgresql/{version}");
    let start = format!(
        "#!/bin/sh\ninitdb --no-sync -A trust -D /data/db >/dev/null
        exec postgres -D /data/db -k /tmp -h 127.0.0.1 -p {port} -c jit=off -c fsync=off \
        -c log_statement=all"
    );
    let mut files = Files::default()
        .program("start", start.as_bytes())
        .dir("data", 0o777)
        .dir("usr/share/zoneinfo", 0o755);
    let shared = format!("find /usr/share/postgresql/{version} -type f ! -path '*/man/*'");
    for path in sh(&shared).lines() {
        files = files.file(&path[1..], &fs::read(path).unwrap());
    }
    let binaries = [
        "bin/postgres",
        "bin/initdb",
        "lib/plpgsql.so",
        "lib/dict_snowball.so",
    ];
    let mut image = image_with(
        &binaries.map(|name| format!("{home}/{name}")).join(" "),
        files,
    );
    image.config = json!({"User": "nobody", "Entrypoint": ["/start"], "Volumes": {"/data": {}},
        "Env": [format!("PATH={home}/bin:/bin")]});
    let Some((mut world, _images)) = world_of(&image, &[]).await else {
        return;
    };
    let task = with_resources(docker("t1", "custom", &[], ""), "cpus:1;mem:512");
    serve(&mut world, task, "ready to accept connections").await;
    let query = "create table t (); select pg_sleep(3)";
    let client = format!("{home}/bin/psql -h 127.0.0.1 -p {port} -U nobody -c '{query}' postgres");
    let client = std::thread::spawn(move || sh(&client));
    wait_for_log(&world, "t1", "pg_sleep").await;
    stop(&mut world, "t1").await;
    client.join().unwrap();
    assert!(log(&world, "t1", "stderr").contains("database system is shut down"));
}
