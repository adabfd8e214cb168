//! Templates, the destinations of downloads, and the order of named ports.

use std::sync::Arc;

use caprock_jobs::record::Stored;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::dry_run::DryRunAction;
use caprock_model::secrets::HasSecrets;
use caprock_proto::mesos::v1::{Secret, TaskInfo};
use serde_json::{Value, json};

use super::world::World;

/// Parses a service from text, which keeps the order of its maps.
fn service(fields: &str) -> Spec {
    let text =
        format!(r#"{{"name":"web","user":"me","command":"ok 9000","service":{{}},{fields}}}"#);
    serde_json::from_str(&text).unwrap()
}

fn service_of(fields: &Value) -> Spec {
    let text = fields.to_string();
    service(&text[1..text.len() - 1])
}

/// Returns the text of a secret, or else its template in angle brackets.
fn contents(secret: &Secret) -> String {
    match (&secret.value, &secret.reference) {
        (Some(value), _) => String::from_utf8(value.data.to_vec()).unwrap(),
        (None, reference) => format!("<{}>", reference.as_ref().unwrap().key()),
    }
}

pub(super) fn variable(task: &TaskInfo, name: &str) -> String {
    let environment = task.command.as_ref().unwrap().environment.as_ref().unwrap();
    let found = environment
        .variables
        .iter()
        .find(|it| it.name == name)
        .unwrap();
    found
        .secret
        .as_ref()
        .map_or_else(|| found.value().to_owned(), contents)
}

fn files(task: &TaskInfo) -> Vec<String> {
    let volumes = task.container.iter().flat_map(|it| &it.volumes);
    volumes
        .filter_map(|it| it.source.as_ref()?.secret.as_ref().map(contents))
        .collect()
}

#[test]
fn runner_fills_in_ports_and_leaves_the_rest_to_the_agent() {
    let mut world = World::new(&[3]);
    let known = json!({"template": "$a {{ port.http }} {{host_port.http}} {{port.0}} {{index}}"});
    let rest = json!({"template": r#"{{ "{{" }}{{ port.http }} {{ address }} {{ secret.key }}"#});
    let spec = service_of(
        &json!({"team": "shop", "ports": 1, "named_ports": {"http": "auto"},
        "network": "bridge", "container_ports": {"http": 80},
        "env": {"A": known, "B": rest, "C": "{{ index }}"},
        "files": {"a": known, "b": rest, "c": "{{ index }}"}}),
    );
    let id = world.submit_all(vec![spec]).unwrap()[0];
    world.run(3);
    let mut task = world.serving("web")[0].clone();
    let expected = [
        "$a 80 101 100 0",
        r#"<{{"{{"}}80 {{address}} {{secret.key}}>"#,
        "{{ index }}",
    ];
    assert_eq!(["A", "B", "C"].map(|name| variable(&task, name)), expected);
    assert_eq!(files(&task), expected);
    assert_eq!(
        Vec::from_iter(task.secret_names()),
        ["caprock:template", "key@shop"]
    );
    assert_eq!(world.jobs.users_of_secret("key@shop"), [id]);
    assert!(caprock_model::secrets::check_name("caprock:template").is_err());
}

#[test]
fn modes_filters_and_arguments_are_stored_and_reach_the_agent() {
    let args = json!(["{{ index }}", {"template": "{{ port.0 }}"}, {"template": "{{ address }}"}]);
    for fields in [
        json!({"args": args}),
        json!({"files": {"run": {"text": "a", "mode": "755"}}}),
        json!({"env": {"A": {"template": "{{ secret.key | url }}"}}}),
    ] {
        let mut sidecar = fields.clone();
        sidecar["name"] = "a".into();
        for spec in [
            service_of(&fields),
            service_of(&json!({"sidecars": sidecar})),
        ] {
            let spec = Arc::new(spec);
            assert_eq!(Arc::<Spec>::decode(&spec.encode()).unwrap(), spec);
        }
    }
    let mut spec = service_of(&json!({"image": "i", "ports": 1, "args": args,
        "files": {"run": {"secret": "key", "mode": "755"}}}));
    spec.command.clear();
    let mut jobs = crate::Jobs::default();
    let submission = |spec| crate::Submission {
        specs: vec![spec],
        ..crate::Submission::default()
    };
    let id = jobs
        .submit(caprock_model::Millis(0), submission(spec.clone()))
        .unwrap()[0];
    let place = jobs.jobs.place(&format!("web.{id}.0.1")).unwrap();
    let ports = caprock_model::Resources::parse("ports:[80-80]", "*").unwrap();
    let task = crate::task::info(
        &jobs.jobs[&id],
        &place,
        &"a".into(),
        &ports,
        Vec::new(),
        crate::task::Site::default(),
    );
    let arguments = &task.command.as_ref().unwrap().arguments;
    assert_eq!(arguments[..2], ["{{ index }}", "80"]);
    assert_eq!(variable(&task, "caprock:argument=2"), "<{{address}}>");
    assert_eq!(variable(&task, "caprock:file-mode=run"), "<0755>");

    spec.args = serde_json::from_value(json!([{"template": "{{ secret.key }}"}])).unwrap();
    let problem = caprock_jobs::check(&spec).unwrap_err().to_string();
    assert!(problem.contains("can read the arguments"), "{problem}");
}

#[test]
fn secret_of_a_sidecar_counts_once_however_often_it_is_used() {
    let template = json!({"template": "{{ secret.key }}".repeat(200)});
    let spec =
        service_of(&json!({"sidecars": {"name": "a", "command": "x", "env": {"A": template}}}));
    assert!(spec.secret_names().eq([("env", "key")]));
    assert_eq!(caprock_jobs::check(&spec), Ok(()));
}

#[test]
fn mistakes_in_templates_get_a_suggestion() {
    for (template, expected) in [
        ("{{ port.htpp }}", "did you mean 'port.http'?"),
        ("{{ PORT_HTTP }}", "did you mean 'port.http'?"),
        ("{{ host_port.1 }}", "add the port to 'named_ports'"),
        ("{{ adress }}", "did you mean 'address'?"),
        ("{{ secrets.db }}", "did you mean 'secret.db'?"),
        ("{{ secret.db@other }}", "only the secrets of its team"),
        ("{{ secret.../db }}", "invalid secret name"),
        ("{{ var.env }}", "write ${{ var.env }}"),
        ("{{ range nodes }}", "there are port.NAME"),
        ("{{ index }", "literal braces"),
    ] {
        let entries = json!({"A": {"template": template}});
        for mut fields in [
            json!({"env": entries}),
            json!({"files": entries}),
            json!({"sidecars": {"name": "a", "command": "x", "files": entries}}),
        ] {
            fields["named_ports"] = json!({"http": "auto"});
            let text = caprock_jobs::check(&service_of(&fields))
                .unwrap_err()
                .to_string();
            assert!(text.contains(expected), "{template}: {text}");
        }
    }
}

#[test]
fn destination_must_be_a_free_path_in_the_sandbox() {
    for (destination, expected) in [
        ("./", ""),
        ("vendor/app/", ""),
        ("app.tgz", ""),
        ("database/", ""),
        ("", "write a file"),
        ("a/.", "write a file"),
        ("/etc/", "write a file"),
        ("a/../../b.tgz", "write a file"),
        ("./data/in/", "'data' is a volume"),
        ("stdout/", "output of the task"),
        ("vendor", "write 'vendor/' to extract"),
    ] {
        let spec = service_of(&json!({"volumes": {"path": "data", "host_path": "/srv"},
            "fetch": {"uri": "http://a/app.tar.gz?v=1", "destination": destination}}));
        let text = caprock_jobs::check(&spec)
            .err()
            .map(|it| it.text)
            .unwrap_or_default();
        assert!(
            text.contains(expected) && text.is_empty() == expected.is_empty(),
            "{destination}: {text}"
        );
    }
}

const HTTP_FIRST: &str = r#""named_ports":{"http":"auto","admin":"auto"}"#;
const ADMIN_FIRST: &str = r#""named_ports":{"admin":"auto","http":"auto"}"#;

/// Returns whether `$PORT0` of the only instance is the port with this variable.
fn is_first(world: &World, name: &str) -> bool {
    let [task] = &world.serving("web")[..] else {
        panic!("not exactly one instance");
    };
    variable(task, "PORT0") == variable(task, name)
}

#[test]
fn ports_have_the_order_of_the_file_and_reordering_them_is_an_update() {
    let mut world = World::new(&[3]);
    world.submit_all(vec![service(ADMIN_FIRST)]).unwrap();
    world.run(20);
    world.elect();
    assert!(is_first(&world, "PORT_ADMIN"));
    let dry_run = world
        .jobs
        .clone()
        .dry_run(world.now, vec![service(HTTP_FIRST)])
        .unwrap();
    let change =
        json!({"field": "named_ports", "old": ["admin", "http"], "new": ["http", "admin"]});
    assert_eq!(json!(dry_run[0].changes), json!([change]));
    let id = world.submit_all(vec![service(HTTP_FIRST)]).unwrap()[0];
    world.run(40);
    world.elect();
    assert!(is_first(&world, "PORT_HTTP"));
    assert!(
        serde_json::to_string(&world.detail(id))
            .unwrap()
            .contains(HTTP_FIRST)
    );
}

#[test]
fn service_of_an_earlier_release_keeps_its_order_until_its_names_change() {
    let mut record: Value =
        serde_json::from_slice(&Arc::new(service(HTTP_FIRST)).encode()).unwrap();
    record
        .as_object_mut()
        .unwrap()
        .remove("port_order")
        .unwrap();
    let stored = Arc::<Spec>::decode(record.to_string().as_bytes()).unwrap();
    let mut world = World::new(&[3]);
    world.submit_all(vec![Spec::clone(&stored)]).unwrap();
    world.run(20);
    world.elect();
    let dry_run = world
        .jobs
        .clone()
        .dry_run(world.now, vec![service(HTTP_FIRST)])
        .unwrap()
        .remove(0);
    assert_eq!(dry_run.action, DryRunAction::Unchanged);
    assert!(
        dry_run.notes.concat().contains("(admin, http)"),
        "{dry_run:?}"
    );
    for more in ["", r#","env":{"A":"b"}"#, ""] {
        world
            .submit_all(vec![service(&format!("{HTTP_FIRST}{more}"))])
            .unwrap();
        world.run(40);
        world.elect();
        assert!(is_first(&world, "PORT_ADMIN"));
    }
    let renamed = service(r#""named_ports":{"http":"auto","debug":"auto"}"#);
    world.submit_all(vec![renamed]).unwrap();
    world.run(40);
    assert!(is_first(&world, "PORT_HTTP"));
}
