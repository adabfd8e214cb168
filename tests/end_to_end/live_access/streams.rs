//! Open streams end when their caller loses a permission or its password.

use anyhow::{Result, ensure};
use caprock_tests::wire::JSON;
use caprock_tests::{Process, eventually};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{ANN, BEN, Door, Login, OPS, Task, World, acls, session};

/// A response that is being streamed.
struct Stream(TcpStream, String);

impl Stream {
    async fn open(address: &str, who: Login, request: &str, body: &Value) -> Result<Self> {
        let body = body.is_object().then(|| body.to_string());
        let body = body.unwrap_or_default();
        let mut socket = TcpStream::connect(address).await?;
        let head = format!(
            "{request} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{}: {}\r\n{}: {}\r\n\
             Content-Length: {}\r\n\r\n",
            who.0,
            who.1,
            JSON.0,
            JSON.1,
            body.len()
        );
        socket.write_all((head + &body).as_bytes()).await?;
        let mut status = [0; 12];
        let read = socket.read_exact(&mut status);
        tokio::time::timeout(caprock_tests::wait::WAIT_TIMEOUT, read).await??;
        let name = format!("{request} at {address}");
        ensure!(
            status.ends_with(b"200"),
            "{name}: {}",
            status.escape_ascii()
        );
        Ok(Self(socket, name))
    }

    /// Discards what has arrived, and returns whether the stream is still open.
    fn is_open(&self) -> bool {
        loop {
            match self.0.try_read(&mut [0; 4096]) {
                Ok(1..) => {}
                Ok(0) => return false,
                Err(error) => return error.kind() == std::io::ErrorKind::WouldBlock,
            }
        }
    }
}

async fn assert_all_end(streams: &[Stream]) {
    for stream in streams {
        let ended = async || (!stream.is_open()).then_some(()).ok_or("it is open");
        eventually(&format!("the end of {}", stream.1), ended).await;
    }
}

fn assert_all_open(streams: &[Stream]) {
    for stream in streams {
        assert!(stream.is_open(), "{} has ended", stream.1);
    }
}

/// Opens the streams of events at these processes.
async fn watch(processes: &[&Process], who: Login) -> Result<Vec<Stream>> {
    let mut streams = Vec::new();
    for address in processes.iter().map(|it| it.address()) {
        let subscribe = json!({"type": "SUBSCRIBE"});
        streams.push(Stream::open(&address, who, "POST /api/v1", &subscribe).await?);
        streams.push(Stream::open(&address, who, "GET /events?follow", &Value::Null).await?);
    }
    Ok(streams)
}

async fn schedule(processes: &[&Process], who: Login, role: &str) -> Result<Vec<Stream>> {
    let info = json!({"user": "www", "name": "idle", "roles": [role],
        "capabilities": [{"type": "MULTI_ROLE"}]});
    let subscribe = json!({"framework_info": info, "suppressed_roles": [role]});
    let call = json!({"type": "SUBSCRIBE", "subscribe": subscribe});
    let mut streams = Vec::new();
    for address in processes.iter().map(|it| it.address()) {
        streams.push(Stream::open(&address, who, "POST /api/v1/scheduler", &call).await?);
    }
    Ok(streams)
}

async fn enter(doors: &[Door], who: Login, task: &Task, name: &str) -> Result<Vec<Stream>> {
    let mut streams = Vec::new();
    for (number, door) in doors.iter().enumerate() {
        let call = session(&task.container, &format!("{name}-{number}"), "sleep 1000");
        let request = format!("POST {}/api/v1", door.prefix);
        streams.push(Stream::open(&door.address, who, &request, &call).await?);
    }
    Ok(streams)
}

/// Waits until the agent runs no session whose name starts like this.
async fn assert_killed(world: &World, name: &str) {
    let call = json!({"type": "GET_CONTAINERS", "get_containers": {"show_nested": true}});
    eventually("the end of the sessions' commands", async || {
        let answer = world.agent().call(OPS, &call).await?;
        let text = answer.text();
        ensure!(
            answer.status == 200 && !text.contains(&format!("\"{name}-")),
            "{text}"
        );
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn removal_from_a_team_ends_only_the_streams_of_that_member() -> Result<()> {
    let world = World::with_teams(3).await?;
    let gateway = world.cluster.start_gateway(&[]).await?;
    world.add("shop", "ben").await?;
    let task = world.run_group(ANN, "www").await?;
    let processes: Vec<&Process> = world.cluster.masters.iter().chain([&gateway]).collect();
    let mut doors = world.doors(&task);
    doors.push(Door::proxy(&gateway, &task));
    let mut of_ann = watch(&processes, ANN).await?;
    of_ann.extend(enter(&doors, ANN, &task, "ann").await?);
    let mut of_ben = watch(&processes, BEN).await?;
    of_ben.extend(enter(&doors, BEN, &task, "ben").await?);
    of_ben.extend(schedule(&processes, BEN, "shop").await?);
    let in_other_team = schedule(&processes, BEN, "blog").await?;

    let removal = "DELETE /teams/shop/members/ben";
    world.ok(OPS, removal, &Value::Null).await?;
    assert_eq!(world.agent().get(BEN, &task.stdout()).await?.status, 403);
    assert_all_end(&of_ben).await;
    assert_killed(&world, "ben").await;
    assert_all_open(&of_ann);
    assert_all_open(&in_other_team);
    Ok(())
}

#[tokio::test]
async fn reloaded_files_end_the_streams_that_they_no_longer_allow() -> Result<()> {
    let submitter =
        |names: Value| json!({"role": "submitter", "principals": names, "users": ["www"]});
    let world = World::start(1, &[submitter(json!(["ann", "ben"]))], &[]).await?;
    let task = world.run_group(ANN, "www").await?;
    let (master, doors) = ([&world.cluster.masters[0]], world.doors(&task));
    let mut of_ann = watch(&master, ANN).await?;
    of_ann.extend(enter(&doors, ANN, &task, "ann").await?);
    let scheduler_of_ann = schedule(&master, ANN, "any").await?;
    let mut of_ben = watch(&master, BEN).await?;
    of_ben.extend(enter(&doors, BEN, &task, "ben").await?);
    of_ben.extend(schedule(&master, BEN, "any").await?);

    let only_ann = acls(&[submitter(json!(["ann"]))]);
    world.reload("acls", &only_ann).await?;
    assert_all_end(&of_ben).await;
    assert_all_open(&of_ann);
    world.reload("passwords", "ops p\nann changed\n").await?;
    assert_all_end(&of_ann).await;
    assert_killed(&world, "ann").await;
    assert_all_open(&scheduler_of_ann);
    world.reload("passwords", "ops p\n").await?;
    assert_all_end(&scheduler_of_ann).await;
    Ok(())
}

#[tokio::test]
async fn session_outlives_the_masters_and_ends_when_they_report_a_removal() -> Result<()> {
    let mut world = World::with_teams(1).await?;
    let task = world.run_group(ANN, "www").await?;
    let streams = enter(&[world.agent()], ANN, &task, "ann").await?;
    world.cluster.masters[0].kill();
    assert_eq!(world.agent().get(ANN, &task.stdout()).await?.status, 503);
    world.cluster.masters[0].start_again()?;
    eventually("the member's access", async || {
        ensure!(world.agent().get(ANN, &task.stdout()).await?.status == 200);
        Ok(())
    })
    .await;
    assert_all_open(&streams);
    let removal = "DELETE /teams/shop/members/ann";
    world.ok(OPS, removal, &Value::Null).await?;
    assert_all_end(&streams).await;
    Ok(())
}

#[tokio::test]
async fn logout_ends_one_session_and_its_streams_on_every_master() -> Result<()> {
    let world = World::with_teams(3).await?;
    let log_in = async || {
        let login = json!({"principal": "ann", "password": "p"});
        let session = world.ok(ANN, "POST /console/session", &login).await?;
        let bearer = format!("Bearer {}", session["token"].as_str().unwrap_or_default());
        anyhow::Ok::<Login>(("Authorization", bearer.leak()))
    };
    let (ended, other) = (log_in().await?, log_in().await?);
    let masters = Vec::from_iter(&world.cluster.masters);
    let (lost, kept) = (watch(&masters, ended).await?, watch(&masters, other).await?);
    world.ok(ended, "POST /console/logout", &json!({})).await?;
    let padded = ("Authorization", &*format!("{}=", ended.1).leak());
    let job = json!({"name": "late", "command": "true"}).to_string();
    for address in masters.iter().map(|it| it.address()) {
        for (who, status) in [(ended, 401), (padded, 401), (other, 200), (ANN, 200)] {
            let headers = [who, JSON];
            let answer = caprock_tests::wire::post(&address, "/jobs", &headers, job.as_bytes());
            assert_eq!(answer.await?.status, status, "{address}");
        }
    }
    assert_all_end(&lost).await;
    assert_all_open(&kept);
    Ok(())
}
