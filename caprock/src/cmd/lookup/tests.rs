//! Tests of the rules by which a word selects an object.

use caprock_proto::mesos::v1::TaskState;

use super::*;

#[test]
fn agent_is_found_by_its_short_name_and_its_address() {
    let agent = |id: &str, hostname: &str, address: &str| {
        let mut agent = AgentState::default();
        agent.agent_info.id = Some(id.into());
        agent.agent_info.hostname = hostname.to_owned();
        agent.pid = Some(format!("slave(1)@{address}"));
        agent
    };
    let agents = [
        agent("S1", "db.east.example", "10.0.0.1:5051"),
        agent("S2", "db.west.example", "[fd00::2]:5051"),
        agent("S3", "Web.example", "10.0.0.3:5051"),
        agent("S4", "10.0.0.4", "10.0.0.4:5051"),
    ];
    let id = |word| find(Intent::Change, "agent", word, &agents).map(Named::id);
    for (word, expected) in [("web", "S3"), ("fd00::2", "S2"), ("10.0.0.1:5051", "S1")] {
        assert_eq!(id(word).unwrap(), expected);
    }
    assert!(matches!(id("db"), Err(NoMatch::Ambiguous { .. })));
    assert!(matches!(id("10"), Err(NoMatch::Unknown { .. })));
}

#[test]
fn prefix_selects_the_main_task_instead_of_its_sidecars() {
    let task = |id: &str, name: &str, state: TaskState| Task {
        task_id: id.into(),
        executor_id: Some("web.0.abc".into()),
        name: name.to_owned(),
        state: state.into(),
        ..Task::default()
    };
    for main in [TaskState::TaskRunning, TaskState::TaskFinished] {
        let state = State {
            agents: Vec::new(),
            frameworks: Vec::new(),
            tasks: vec![
                task("web.0.abc.proxy", "web.proxy", TaskState::TaskRunning),
                task("web.0.abc", "web", main),
            ],
        };
        let selection = Selection::default();
        let id = |word| {
            state
                .task(Intent::Read, &selection, "task", word, None, |_| true)
                .map(Named::id)
        };
        assert_eq!(id("web.0").unwrap(), "web.0.abc");
        assert_eq!(id("web.0.abc.p").unwrap(), "web.0.abc.proxy");
        assert_eq!(id("web.proxy").unwrap(), "web.0.abc.proxy");
        let is_running = |task: &Task| task.state() == TaskState::TaskRunning;
        let running = state.task(
            Intent::Read,
            &selection,
            "running task",
            "web.0.abc",
            None,
            is_running,
        );
        assert_eq!(running.is_ok(), main == TaskState::TaskRunning);
    }
}

#[test]
fn name_means_the_task_of_the_selected_team() {
    let mut runner = FrameworkState::default();
    runner.framework_info.id = Some("caprock-jobs-1".into());
    runner.framework_info.name = "jobs".to_owned();
    let task = |id: &str, name: &str, team| {
        let mut task = Task {
            task_id: id.into(),
            framework_id: "caprock-jobs-1".into(),
            name: name.to_owned(),
            ..Task::default()
        };
        team::set_label(&mut task.labels, team);
        task
    };
    let state = State {
        agents: Vec::new(),
        frameworks: vec![runner],
        tasks: vec![
            task("web.1", "web", None),
            task("web.2", "web", Some("shop")),
            task("db.3", "db", Some("shop")),
            task("mail.4", "me@home", None),
        ],
    };
    for (team, is_named, word, expected) in [
        ("default", false, "web", Some("web.1")),
        ("shop", false, "web", Some("web.2")),
        ("default", true, "web@shop", Some("web.2")),
        ("shop", true, "web@default", Some("web.1")),
        ("default", false, "db.3", Some("db.3")),
        ("default", false, "me@home", Some("mail.4")),
        ("default", false, "db", None),
        ("default", false, "db.3@default", None),
        ("shop", true, "web.1", None),
    ] {
        let selection = Selection::of_name(team, is_named);
        match state.task(Intent::Read, &selection, "task", word, None, |_| true) {
            Err(NoMatch::InOtherTeam { .. }) => assert_eq!(expected, None, "{word}"),
            found => assert_eq!(Some(found.unwrap().id()), expected, "{word}"),
        }
    }
}

#[test]
fn change_does_not_select_a_task_with_a_longer_name() {
    let mut runner = FrameworkState::default();
    runner.framework_info.id = Some("caprock-jobs-1".into());
    runner.framework_info.name = "jobs".to_owned();
    let state = State {
        agents: Vec::new(),
        frameworks: vec![runner],
        tasks: vec![Task {
            task_id: "web-payments.17.0.1".into(),
            framework_id: "caprock-jobs-1".into(),
            name: "web-payments".to_owned(),
            ..Task::default()
        }],
    };
    let selection = Selection::default();
    let task = |intent, word, of| state.task(intent, &selection, "task", word, of, |_| true);
    for word in ["web", "web@default", "web-payments.1"] {
        assert!(task(Intent::Read, word, None).is_ok(), "{word}");
        let error = task(Intent::Change, word, None).unwrap_err().to_string();
        assert!(error.contains("If you mean web-payments.17.0.1"), "{error}");
    }
    for word in ["web-payments", "web-payments@default", "web-payments.17"] {
        assert!(task(Intent::Change, word, Some("jobs")).is_ok(), "{word}");
    }
    assert!(task(Intent::Change, "web-payments", Some("cap")).is_err());
    assert!(framework(Intent::Change, &selection, "caprock", &state.frameworks).is_err());
}

#[test]
fn an_id_wins_over_a_name_and_a_name_over_a_prefix() {
    let task = |id: &str, name: &str, state: TaskState| Task {
        task_id: id.into(),
        name: name.to_owned(),
        state: state.into(),
        ..Task::default()
    };
    let state = State {
        agents: Vec::new(),
        frameworks: Vec::new(),
        tasks: vec![
            task("web.1", "web", TaskState::TaskFailed),
            task("web.10", "web", TaskState::TaskRunning),
            task("webhook.1", "hook", TaskState::TaskRunning),
        ],
    };
    let selection = Selection::default();
    let id = |word| {
        state
            .task(Intent::Read, &selection, "task", word, None, |_| true)
            .map(Named::id)
    };
    assert_eq!(id("web.1").unwrap(), "web.1");
    assert_eq!(id("web").unwrap(), "web.10");
    assert_eq!(id("webh").unwrap(), "webhook.1");
    assert!(matches!(id("we"), Err(NoMatch::Ambiguous { .. })));
    assert!(matches!(id(""), Err(NoMatch::Unknown { .. })));
}
