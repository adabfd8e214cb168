//! Marathon definitions, and the jobs and notes that they become.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

use caprock_marathon::{Converted, convert, job_file};
use serde_json::{Value, json};

/// Converts a definition, and checks that its job file is valid and holds the same jobs.
fn all(definition: &Value) -> Vec<Converted> {
    let results = convert(&definition.to_string()).unwrap();
    let text = job_file(&results);
    let read: Vec<Value> = serde_saphyr::from_multiple(&text).unwrap();
    let spec = |job: Value| caprock_jobs::read(job).unwrap();
    let jobs = results.iter().filter_map(|it| it.job.clone());
    assert!(
        jobs.map(|job| Value::from(job.fields))
            .map(spec)
            .eq(read.into_iter().map(spec)),
        "{text}"
    );
    assert!(results.iter().all(|it| it.problem.is_none()), "{text}");
    results
}

/// Converts one app, and returns its job and the fields that have notes.
fn one(definition: &Value) -> (Value, Vec<String>) {
    let result = all(definition).remove(0);
    let mut fields: Vec<String> = result.notes.into_iter().map(|it| it.field).collect();
    fields.sort();
    (result.job.unwrap().fields.into(), fields)
}

#[test]
fn minimal_app_gets_marathons_defaults_and_status_fields_are_ignored() {
    let app = json!({"id": "/a/b.c", "cmd": "sleep 9", "args": null, "version": "2016",
        "tasks": [{}],
        "backoffFactor": 1.15, "storeUrls": [], "executor": "", "killSelection": "YOUNGEST_FIRST",
        "unreachableStrategy": {"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0}});
    let expected = json!({"name": "a-b-c", "command": "sleep 9", "cpus": 1.0, "mem": 128.0,
        "count": 1, "ports": 1, "service": {}});
    assert_eq!(one(&json!({ "app": app })), (expected, Vec::new()));
}

#[test]
fn old_and_new_network_syntax_give_the_same_job() {
    let mappings = json!([{"containerPort": 80, "hostPort": 0, "name": "http", "protocol": "tcp"},
        {"containerPort": 443, "hostPort": 31443}]);
    let check = json!([{"protocol": "MESOS_HTTP", "path": "up", "portIndex": 1}]);
    let old = json!({"id": "web", "user": "root", "healthChecks": check, "ports": [10001, 10002],
        "container": {"docker": {"image": "nginx", "network": "BRIDGE",
            "portMappings": mappings}}});
    let new = json!({"id": "web", "user": "root", "healthChecks": check,
        "networks": [{"mode": "container/bridge"}],
        "container": {"type": "MESOS", "docker": {"image": "nginx"}, "portMappings": mappings}});
    let (job, notes) = one(&old);
    assert_eq!(one(&new), (job.clone(), notes.clone()));
    assert_eq!(notes, [""; 0]);
    assert_eq!(job["network"], "bridge");
    assert_eq!(job["named_ports"], json!({"http": "auto", "port1": 31443}));
    assert_eq!(job["container_ports"], json!({"http": 80, "port1": 443}));
    let health = json!({"http": "/up", "port": "port1", "grace": "300s", "interval": "60s",
        "timeout": "20s", "failures": 3});
    assert_eq!(job["service"]["health"], health);

    let old = json!({"id": "a", "cmd": "x", "ipAddress": {"networkName": "overlay"}});
    let new = json!({"id": "a", "cmd": "x", "networks": [{"name": "overlay"}]});
    assert_eq!(one(&old), one(&new));
    assert_eq!(one(&old).0["network"], "overlay");
    let checked = json!({"id": "a", "cmd": "x", "networks": [{"name": "overlay"}],
        "healthChecks": [{"port": 80}]});
    let job = one(&checked).0;
    assert_eq!(job["service"]["health"]["port"], 80);
    assert_eq!(job.get("named_ports"), None, "the check publishes no port");
}

#[test]
fn commands_see_marathons_variables() {
    let command = |fields: Value| {
        let mut app = json!({"id": "/a", "cmd": "run"});
        app.as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());
        one(&app).0["command"].as_str().unwrap().to_owned()
    };
    assert_eq!(command(json!({"ports": [0, 0]})), "export PORT=$PORT0; run");
    assert_eq!(command(json!({"ports": [0], "env": {"PORT": 1}})), "run");
    assert_eq!(
        command(json!({"healthChecks": [{}]})),
        "export PORT=$PORT0; run"
    );
    assert_eq!(
        command(json!({"portDefinitions": [{"name": "web"}, {"name": "admin"}]})),
        "export PORT=$PORT_WEB; run"
    );
    assert_eq!(
        command(json!({"cmd": "x ${PORT_80} $MARATHON_APP_ID $HOSTNAME",
            "networks": [{"mode": "container/bridge"}],
            "container": {"portMappings": [{"containerPort": 80, "name": "web"}]}})),
        "export MARATHON_APP_ID='/a' PORT_80=$HOST_PORT_WEB; \
         x ${PORT_80} $MARATHON_APP_ID $HOSTNAME"
    );
}

#[test]
fn volumes_secrets_constraints_and_update_settings_are_translated() {
    let (job, notes) = one(
        &json!({"id": "db", "user": "root", "instances": 4, "ports": [5432],
        "requirePorts": true, "args": ["-c", "a b"], "taskKillGracePeriodSeconds": 30,
        "env": {"PASSWORD": {"secret": "s"}, "no": "no", "PORT": "1e3", "TEXT": "a\n\u{85}: #"},
        "secrets": {"s": {"source": "/db/password"}},
        "container": {"docker": {"image": "postgres:17"}, "volumes": [
            {"containerPath": "/var/lib/pg", "hostPath": "data", "mode": "RW"},
            {"containerPath": "data", "persistent": {"size": 100}, "mode": "RW"},
            {"containerPath": "/etc/ssl", "hostPath": "/etc/ssl", "mode": "RO"},
            {"containerPath": "key", "secret": "s"}]},
        "constraints": [["hostname", "UNIQUE"], ["rack", "GROUP_BY"], ["zone", "UNLIKE", "a|b"]],
        "upgradeStrategy": {"minimumHealthCapacity": 0.5, "maximumOverCapacity": 0}}),
    );
    let expected = "container.volumes[1].persistent container.volumes[2].hostPath secrets.s";
    assert_eq!(notes.join(" "), expected);
    let volumes = json!([{"name": "data", "path": "/var/lib/pg", "size": 100.0},
        {"host_path": "/etc/ssl", "path": "/etc/ssl", "read_only": true}]);
    for (field, expected) in [
        ("volumes", volumes),
        ("args", json!(["-c", "a b"])),
        ("secrets", json!({"PASSWORD": "db/password"})),
        ("files", json!({"key": {"secret": "db/password"}})),
        ("named_ports", json!({"port0": 5432})),
        ("constraints", json!(["rack == *", "zone != a, b"])),
        ("spread", json!("rack")),
        ("one_per_agent", json!(true)),
        ("stop_grace", json!("30s")),
        ("service", json!({"stop_first": true, "parallel": 2})),
    ] {
        assert_eq!(job[field], expected, "{field}");
    }
}

#[test]
fn app_that_stops_first_keeps_its_failover_unless_it_disables_it() {
    let app = json!({"id": "a", "cmd": "x",
        "upgradeStrategy": {"minimumHealthCapacity": 0, "maximumOverCapacity": 0}});
    assert_eq!(one(&app).0["lost_after"], "1m");
    for (strategy, expected) in [
        (json!({"inactiveAfterSeconds": 0}), json!("1m")),
        (json!({"inactiveAfterSeconds": 30}), json!("30s")),
        (json!("disabled"), json!(null)),
    ] {
        let mut app = app.clone();
        app["unreachableStrategy"] = strategy;
        let (job, notes) = one(&app);
        assert_eq!((&job["lost_after"], notes.len()), (&expected, 0));
    }
}

#[test]
fn everything_that_is_not_translated_is_named_without_its_value() {
    let app = json!({"id": "a", "cmd": "x", "user": "root", "mem": "lots", "colour": "blue",
        "dependencies": ["/db"], "constraints": [["a", "LIKE", "\\d+"], ["a", "CLUSTER"]],
        "portDefinitions": [{"port": 10000, "protocol": "udp", "labels": {"VIP_0": "/a:1"}}],
        "healthChecks": [{"portIndex": 9}, {"protocol": "HTTPS"}, {"protocol": "TCP"}],
        "container": {
            "docker": {"image": "i", "privileged": true, "credential": {"secret": "hunter2"},
                "parameters": [{"key": "log-opt", "value": "token=hunter2"}]}}});
    let expected = "colour constraints[0] constraints[1] container.docker.credential \
        container.docker.parameters[0] container.docker.privileged \
        dependencies healthChecks[0] healthChecks[2] mem \
        portDefinitions[0].labels portDefinitions[0].port portDefinitions[0].protocol";
    assert_eq!(one(&app).1.join(" "), expected);
    assert!(!job_file(&all(&app)).contains("hunter2"));
}

#[test]
fn service_ports_and_marathon_lb_labels_become_routes() {
    let (job, notes) = one(&json!({"id": "a", "cmd": "x",
        "portDefinitions": [{"port": 10000}, {"port": 10001}, {"port": 10002}],
        "labels": {"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "a.example,b.example",
            "HAPROXY_0_PATH": "/api", "HAPROXY_0_HTTP_BACKEND_PROXYPASS_PATH": "/api",
            "HAPROXY_0_STICKY": "true", "HAPROXY_1_PORT": "443", "HAPROXY_1_MODE": "tcp",
            "HAPROXY_2_ENABLED": "false"}}));
    let http = |host| json!({"host": host, "path": "/api", "strip_path": true, "port": "port0"});
    let routes = json!([http("a.example"), http("b.example"),
        {"tcp": 10000, "port": "port0"}, {"tcp": 443, "port": "port1"}]);
    assert_eq!(job["service"]["routes"], routes);
    assert_eq!(job["labels"], json!({"HAPROXY_0_STICKY": "true"}));
    assert_eq!(notes, ["labels.HAPROXY_0_PATH", "labels.HAPROXY_0_STICKY"]);
}

#[test]
fn docker_app_keeps_its_user_its_pulls_its_roles_and_its_port_variable() {
    let mut app = json!({"id": "a", "ports": [0], "acceptedResourceRoles": ["slave_public"],
        "container": {"docker": {"image": "i", "forcePullImage": true}}});
    let (job, notes) = one(&app);
    assert_eq!(notes, ["user"]);
    assert!(job["image_user"] == true && job["force_pull"] == true);
    assert!(job["role"] == "slave_public" && job["resource_pool"] == "reserved");
    assert_eq!(job["port_variables"], json!({"PORT": "PORT0"}));
    for (roles, pool) in [
        (json!(["*"]), json!("unreserved")),
        (json!(["*", "a"]), Value::Null),
    ] {
        app["acceptedResourceRoles"] = roles;
        assert_eq!(one(&app).0["resource_pool"], pool);
    }
}

#[test]
fn pod_becomes_a_service_with_sidecars() {
    let mount = json!([{"name": "site", "mountPath": "/www"}]);
    let (job, notes) = one(
        &json!({"id": "/pod", "user": "root", "environment": {"A": "1"},
        "scaling": {"kind": "fixed", "instances": 2}, "volumes": [{"name": "site"}],
        "networks": [{"mode": "container/bridge"}],
        "containers": [
            {"name": "sync", "resources": {"cpus": 0.1, "mem": 32}, "volumeMounts": mount,
                "exec": {"command": {"shell": "./sync"}}, "environment": {"B": "2"}},
            {"name": "web", "image": {"kind": "DOCKER", "id": "nginx"}, "volumeMounts": mount,
                "endpoints": [{"name": "http", "containerPort": 80, "hostPort": 0}],
                "healthCheck": {"http": {"endpoint": "http", "path": "/up"}}}]}),
    );
    assert_eq!(notes, ["containers"; 2]);
    let sidecar = json!({"name": "sync", "command": "./sync", "cpus": 0.1, "mem": 32.0,
        "env": {"A": "1", "B": "2"}});
    for (field, expected) in [
        ("image", json!("nginx")),
        ("count", json!(2)),
        ("sidecars", json!([sidecar])),
        ("volumes", json!([{"path": "/www"}])),
        ("container_ports", json!({"http": 80})),
    ] {
        assert_eq!(job[field], expected, "{field}");
    }
    assert_eq!(job["service"]["health"]["http"], "/up");
}

#[test]
fn groups_and_lists_give_jobs_with_unique_names() {
    let app = |id: &str| json!({"id": id, "cmd": "x"});
    let inner = json!({"id": "api", "dependencies": ["../db"], "apps": [app("v1"), app("../x")],
        "pods": [{"id": "pod", "containers": [{}]}]});
    let group = json!({"id": "/prod", "apps": [app("/prod/api-v1")], "groups": [inner]});
    let results = all(&json!([group, {"apps": [app("42"), app(&"long/".repeat(30))]}]));
    let name = |it: &Converted| Some(it.job.as_ref()?.fields["name"].as_str()?.to_owned());
    let names: Vec<String> = results.iter().filter_map(name).collect();
    assert_eq!(
        names[..4],
        ["prod-api-v1", "prod-api-v1-2", "prod-x", "app42"]
    );
    let others = results.iter().filter(|it| it.job.is_none());
    assert!(
        others
            .map(|it| it.id.as_str())
            .eq(["/prod/api", "/prod/api/pod"])
    );
}

#[test]
fn pod_in_a_status_is_converted_like_its_definition() {
    let when = "2024-05-06T12:00:00.000Z";
    // Marathon fills in these defaults when it lists a pod.
    let pod = json!({"id": "/prod/shop", "version": when, "role": "slave_public",
        "containers": [{"name": "front", "exec": {"command": {"shell": "serve"}},
            "resources": {"cpus": 0.1, "mem": 32.0, "disk": 0.0, "gpus": 0}}],
        "networks": [{"mode": "host"}], "scaling": {"kind": "fixed", "instances": 2},
        "executorResources": {"cpus": 0.1, "mem": 32.0, "disk": 10.0}});
    let status = json!({"id": "/prod/shop", "spec": pod, "status": "DEGRADED", "statusSince": when,
        "instances": [{"id": "prod_shop.instance-1", "status": "STABLE", "containers": []}],
        "terminationHistory": [], "lastUpdated": when, "lastChanged": when});
    let group = json!({"id": "/prod", "apps": [], "pods": [status], "enforceRole": false});
    let groups = json!({"id": "/", "apps": [], "pods": [], "groups": [group], "version": when});
    let expected = all(&pod);
    assert_eq!(expected[0].job.as_ref().unwrap().fields["count"], 2);
    for response in [groups, json!([status]), status] {
        assert_eq!(all(&response), expected, "{response}");
    }
}

#[test]
fn other_input_is_rejected_or_marked_invalid() {
    for (text, expected) in [
        ("{\n\"id\": {{ id }}}", "line 2"),
        ("{\"name\": \"web\"}", "with an \"id\""),
        ("[1]", "with an \"id\""),
        ("{\"apps\": []}", "no app"),
    ] {
        let error = convert(text).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let problem = convert(r#"{"id": "a"}"#).unwrap().remove(0).problem;
    assert!(problem.unwrap().contains("command"));
}

#[test]
fn port_gets_routes_only_if_marathon_lb_served_it_to_everybody() {
    let external = |name: &str, value: &str| json!({"HAPROXY_GROUP": "external", name: value});
    for (labels, is_published, noted) in [
        (json!({}), false, None),
        (
            json!({"HAPROXY_0_VHOST": "a.example"}),
            false,
            Some("GROUP"),
        ),
        (json!({"HAPROXY_GROUP": "internal"}), false, Some("GROUP")),
        (json!({"HAPROXY_GROUP": "internal,external"}), true, None),
        (json!({"HAPROXY_0_GROUP": "external"}), true, None),
        (
            external("HAPROXY_0_GROUP", "internal"),
            false,
            Some("0_GROUP"),
        ),
        (external("HAPROXY_0_ENABLED", "no"), false, None),
        (
            external("HAPROXY_0_AUTH", "realm:ann:x"),
            false,
            Some("0_AUTH"),
        ),
        (
            external("HAPROXY_0_BIND_ADDR", "127.0.0.1"),
            false,
            Some("0_BIND_ADDR"),
        ),
        (
            external("HAPROXY_0_BACKEND_NETWORK_ALLOWED_ACL", "10.0.0.0/8"),
            false,
            Some("0_BACKEND_NETWORK_ALLOWED_ACL"),
        ),
    ] {
        let app = json!({"id": "a", "cmd": "x", "ports": [10007], "labels": labels});
        let (job, mut notes) = one(&app);
        assert_eq!(
            job["service"].get("routes").is_some(),
            is_published,
            "{labels}"
        );
        notes.dedup();
        let expected = Vec::from_iter(noted.map(|name| format!("labels.HAPROXY_{name}")));
        assert_eq!(notes, expected, "{labels}");
    }
}

#[test]
fn named_ports_keep_marathons_order_in_both_formats() {
    let ports = json!([{"name": "web"}, {"name": "admin"}]);
    let results = all(&json!({"id": "a", "cmd": "x", "portDefinitions": ports}));
    assert!(job_file(&results).contains("named_ports:\n  web: auto\n  admin: auto\n"));
    let json = serde_json::to_string(&results).unwrap();
    assert!(
        json.contains(r#""named_ports":{"web":"auto","admin":"auto"}"#),
        "{json}"
    );
}

#[test]
fn checks_that_never_kill_are_translated() {
    let mut app = json!({"id": "a", "cmd": "x", "portDefinitions": [{"name": "a"}, {"name": "b"}],
        "healthChecks": [{"protocol": "MESOS_HTTPS", "maxConsecutiveFailures": 0}],
        "readinessChecks": [{"path": "/ready", "portName": "b"}]});
    let (job, notes) = one(&app);
    assert_eq!(notes, ["readinessChecks[0]"]);
    let health = json!({"http": "/", "tls": true, "port": "a", "restart": false, "grace": "300s",
        "interval": "60s", "timeout": "20s"});
    assert_eq!(job["service"]["health"], health);
    app["healthChecks"] = json!([]);
    let health = json!({"http": "/ready", "port": "b", "restart": false, "interval": "30s",
        "timeout": "10s"});
    assert_eq!(one(&app).0["service"]["health"], health);
}

#[test]
fn restrictions_of_an_app_that_a_job_cannot_keep_have_notes() {
    let (job, notes) = one(&json!({"id": "a", "networks": [{"name": "overlay"}],
        "container": {"docker": {"image": "i", "parameters": [{"key": "user", "value": "7:8"}]},
            "portMappings": [{"containerPort": 80}, {"containerPort": 81, "hostPort": 0}],
            "volumes": [{"containerPath": "d", "persistent": {"size": 1}},
                {"containerPath": "/d", "hostPath": "d", "mode": "RO"}]}}));
    assert!(
        job["user"] == "7" && job.get("image_user").is_none(),
        "{job}"
    );
    let expected = "container.docker.parameters[0] container.portMappings[0] \
        container.volumes[0].persistent container.volumes[1].mode";
    assert_eq!(notes.join(" "), expected);
}

fn container(name: &str, user: &str, mounts: &Value) -> Value {
    json!({"name": name, "exec": {"command": {"shell": "x"}}, "user": user, "volumeMounts": mounts,
        "resources": {"cpus": 0.1, "mem": 32, "disk": 10}})
}

#[test]
fn pod_with_one_container_is_converted_exactly() {
    let mounts = json!([{"name": "etc", "mountPath": "/config", "readOnly": true},
        {"name": "key", "mountPath": "key.pem"}]);
    let mut web = container("web", "nobody", &mounts);
    web["lifecycle"] = json!({"killGracePeriodSeconds": 60});
    web["image"] = json!({"id": "i", "pullConfig": {"secret": "s"}});
    web["healthCheck"] = json!({"exec": {"command": {"argv": ["test", "it's"]}}});
    let (job, notes) = one(&json!({"id": "pod", "user": "root", "containers": [web],
        "secrets": {"s": {"source": "k"}},
        "scheduling": {"backoff": {"backoff": 5, "backoffFactor": 1.15, "maxLaunchDelay": 3600}},
        "volumes": [{"name": "etc", "host": "/etc"}, {"name": "key", "secret": "s"}]}));
    assert_eq!(notes, ["secrets.s"]);
    for (field, expected) in [
        ("user", json!("nobody")),
        ("stop_grace", json!("60s")),
        ("backoff", json!("5s")),
        ("image_secret", json!("k")),
        ("files", json!({"key.pem": {"secret": "k"}})),
        (
            "volumes",
            json!([{"host_path": "/etc", "path": "/config", "read_only": true}]),
        ),
    ] {
        assert_eq!(job[field], expected, "{field}");
    }
    assert_eq!(job["service"]["health"]["command"], r"'test' 'it'\''s'");
}

#[test]
fn differences_between_the_containers_of_a_pod_have_notes() {
    let mount = |name: &str, ro: bool| json!({"name": name, "mountPath": name, "readOnly": ro});
    let mut web = container("web", "www", &json!([mount("a", false), mount("b", true)]));
    web["endpoints"] = json!([{"name": "dns", "containerPort": 53, "protocol": ["tcp", "udp"]}]);
    let mut side = container("side", "nobody", &json!([mount("a", true)]));
    side["resources"]["gpus"] = 1.into();
    let (job, notes) = one(&json!({"id": "pod", "containers": [web, side],
        "networks": [{"mode": "container/bridge"}], "scheduling": {"killSelection": "OLDEST_FIRST"},
        "volumes": [{"name": "a", "host": "/a"}, {"name": "b"}]}));
    assert_eq!(job["volumes"][0]["read_only"], true);
    assert_eq!(job["disk"], 20.0);
    let expected = "containers containers containers[0].endpoints[0] \
        containers[0].endpoints[0].protocol containers[0].volumeMounts[0] \
        containers[0].volumeMounts[1].readOnly containers[1].resources.gpus containers[1].user \
        scheduling.killSelection volumes[1]";
    assert_eq!(notes.join(" "), expected);
}

#[test]
fn download_is_stored_and_extracted_as_in_marathon_or_has_a_note() {
    for (artifact, destination, has_note) in [
        (
            json!({"uri": "/1", "destPath": "conf/app"}),
            json!("conf/app"),
            false,
        ),
        (
            json!({"uri": "/x/1.tgz", "extract": false}),
            json!("1.tgz"),
            false,
        ),
        (
            json!({"uri": "/1.tgz", "destPath": "2.tgz", "extract": false}),
            json!("2.tgz"),
            false,
        ),
        (
            json!({"uri": "/1.tgz", "destPath": "2.tgz"}),
            Value::Null,
            true,
        ),
        (
            json!({"uri": "/1", "destPath": "2.tgz"}),
            json!("2.tgz"),
            true,
        ),
        (
            json!({"uri": "/1", "destPath": "/etc/2"}),
            Value::Null,
            true,
        ),
    ] {
        let (job, notes) = one(&json!({"id": "a", "cmd": "x", "fetch": [artifact]}));
        assert_eq!(job["fetch"][0]["destination"], destination, "{artifact}");
        assert_eq!(!notes.is_empty(), has_note, "{artifact}");
    }
}

#[test]
fn text_that_looks_like_a_variable_is_escaped() {
    let app = json!({"id": "a", "cmd": "x", "env": {"A": "${{ var.a }} ${{ b }}"}});
    let text = job_file(&convert(&app.to_string()).unwrap());
    assert!(text.contains(r#"A: "$${{ var.a }} ${{ b }}""#), "{text}");
}

#[test]
fn job_that_lacks_a_volume_is_invalid() {
    let app = |container: Value| json!({"id": "a", "cmd": "x", "container": container});
    let with = |volume: Value| app(json!({ "volumes": [volume] }));
    let pod = |containers: &[&str], volume: Value| {
        let mounts = json!([{"name": "d", "mountPath": "/d"}]);
        let containers = containers.iter().map(|it| container(it, "www", &mounts));
        json!({"id": "pod", "containers": Vec::from_iter(containers), "volumes": [volume]})
    };
    let (external, mount) = (
        json!({"name": "e"}),
        json!({"key": "volume", "value": "e:/d"}),
    );
    for (definition, field) in [
        (
            with(json!({"containerPath": "/d", "external": external})),
            "container.volumes[0]",
        ),
        (
            with(json!({"containerPath": "/d", "hostPath": "e"})),
            "container.volumes[0]",
        ),
        (
            with(json!({"containerPath": "d", "secret": "s"})),
            "container.volumes[0]",
        ),
        (with(json!({"hostPath": "/e"})), "container.volumes[0]"),
        (
            app(json!({"volumes": {"containerPath": "/d"}})),
            "container.volumes",
        ),
        (
            app(json!({"docker": {"image": "i", "parameters": [mount]}})),
            "container.docker.parameters[0]",
        ),
        (
            pod(&["a", "b"], json!({"name": "d", "external": external})),
            "volumes[0]",
        ),
        (pod(&["a"], json!({"name": "d"})), "volumes[0]"),
        (
            pod(&["a"], json!({"name": "e"})),
            "containers[0].volumeMounts[0]",
        ),
    ] {
        let result = convert(&definition.to_string()).unwrap().remove(0);
        let problem = result.problem.unwrap_or_default();
        let expected = format!("lacks the volume of {field},");
        assert!(problem.contains(&expected), "{definition}: {problem}");
    }
}
