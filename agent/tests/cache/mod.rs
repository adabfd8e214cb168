//! The fetcher cache, with a test registry as the HTTP server.

use std::fs;

use caprock_images::testing::{Access, TestRegistry};
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::command_info::Uri;

use super::{command_task, sandbox, world_with};

#[tokio::test(flavor = "multi_thread")]
async fn cached_uri_is_downloaded_once_and_each_task_has_its_own_copy() {
    let directory = tempfile::tempdir().unwrap();
    let flag = format!("--fetcher-cache-dir={}", directory.path().display());
    let mut world = world_with(&[&flag]).await;
    let server = TestRegistry::start(Access::Everybody);
    server.put("data", "text/plain", b"contents");
    for (ids, cache, downloads) in [
        (["t1", "t2"], true, 1),
        (["t3", "t4"], true, 1),
        (["t5", "t6"], false, 3),
    ] {
        for id in ids {
            let mut task = command_task(id, "cat data; echo changed >data");
            task.command.as_mut().unwrap().uris = vec![Uri {
                value: format!("http://{}/v2/data", server.address()),
                cache: Some(cache),
                ..Uri::default()
            }];
            world.master.launch(task);
        }
        for id in ids {
            world
                .master
                .receive_state(id, TaskState::TaskFinished)
                .await;
            let output = fs::read_to_string(sandbox(world.work.path(), id).join("stdout"));
            assert_eq!(output.unwrap(), "contents");
        }
        assert_eq!(server.requests().len(), downloads);
    }
    assert_eq!(
        fs::read_dir(directory.path().join("agent"))
            .unwrap()
            .count(),
        1
    );
}
