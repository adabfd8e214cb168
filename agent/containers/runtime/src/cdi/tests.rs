//! Specs in the layouts that vendors' tools generate.

use serde_json::{Value, json};

use super::*;
use crate::describe::tests::plain_container;

/// Builds a spec file. Each device is a name and the names of its nodes.
fn file(kind: &str, driver: &str, devices: &[(&str, &str)]) -> Value {
    let device = |(name, nodes): &(&str, &str)| {
        let nodes = nodes.split_whitespace();
        let nodes: Vec<_> = nodes
            .map(|node| json!({"path": format!("/dev/{node}")}))
            .collect();
        json!({"name": name, "containerEdits": {"deviceNodes": nodes}})
    };
    let devices: Vec<_> = devices.iter().map(device).collect();
    let edits = json!({"env": [format!("DRIVER={driver}")]});
    json!({"cdiVersion": "0.5.0", "kind": kind, "devices": devices, "containerEdits": edits})
}

/// Puts each file into a directory of its own, in ascending precedence.
fn find(files: &[Value]) -> Option<Spec> {
    let directories: Vec<_> = files.iter().map(|_| tempfile::tempdir().unwrap()).collect();
    let paths: Vec<PathBuf> = directories.iter().map(|one| one.path().into()).collect();
    for (path, file) in paths.iter().zip(files) {
        let text = format!("{file:#}").replace("  ", "\t");
        fs::write(path.join("gpu.json"), text).unwrap();
    }
    Spec::find_gpus(&paths).unwrap()
}

#[test]
fn each_gpu_has_one_name_with_every_naming_strategy() {
    let names = |devices: &[(&str, &str)]| find(&[file(NVIDIA, "", devices)]).unwrap().names();
    let uuids = [("GPU-a", "n0"), ("GPU-b", "n1"), ("all", "n0 n1")];
    let with_uuids = |devices: &[(&str, &str)]| names(&[devices, &uuids[..]].concat());
    assert_eq!(with_uuids(&[("10", "n0"), ("2", "n1")]), ["2", "10"]);
    assert_eq!(
        with_uuids(&[("gpu0", "n0"), ("gpu1", "n1")]),
        ["GPU-a", "GPU-b"]
    );
    assert_eq!(
        names(&[("card0", "c0"), ("card1", "c1")]),
        ["card0", "card1"]
    );
    assert_eq!(names(&[("0", ""), ("1", ""), ("GPU-a", "")]), ["0", "1"]);
    let partitioned = [
        ("0", "n0"),
        ("1", "n1"),
        ("1:0", "n1 cap1"),
        ("1:1", "n1 cap2"),
        ("MIG-x", "n1 cap1"),
        ("MIG-y", "n1 cap2"),
    ];
    assert_eq!(with_uuids(&partitioned), ["0", "MIG-x", "MIG-y"]);
}

#[test]
fn other_specs_do_not_hide_the_gpus() {
    let gpus = file(NVIDIA, "", &[("0", "n0"), ("1", "n1")]);
    let management = file("management.nvidia.com/gpu", "", &[("all", "n0 n1")]);
    let integrated = file("intel.com/gpu", "", &[("card0", "c0")]);
    assert!(find(std::slice::from_ref(&management)).is_none());
    let spec = find(&[gpus, management.clone(), integrated.clone()]);
    assert_eq!(spec.unwrap().names(), ["0", "1"]);
    assert_eq!(find(&[integrated, management]).unwrap().names(), ["card0"]);
}

#[test]
fn files_of_one_kind_are_merged_and_later_ones_take_precedence() {
    let old = file(NVIDIA, "old", &[("0", "n0"), ("1", "n1")]);
    let new = file(NVIDIA, "new", &[("1", "moved"), ("2", "n2")]);
    let spec = find(&[old, new]).unwrap();
    assert_eq!(spec.names(), ["0", "1", "2"]);
    for (name, driver, node) in [("0", "old", "/dev/n0"), ("1", "new", "/dev/moved")] {
        let mut container = plain_container();
        spec.inject(&[name.to_string()], true, &mut container);
        assert_eq!(
            container.environment,
            [("DRIVER".to_string(), driver.to_string())]
        );
        let nodes: Vec<_> = container.devices.iter().map(|one| &one.source).collect();
        assert_eq!(nodes, [Path::new(node)]);
    }
}

#[test]
fn device_nodes_get_the_numbers_mode_and_owner_of_the_spec() {
    let mut described = file(NVIDIA, "", &[("0", "")]);
    described["devices"][0]["containerEdits"]["deviceNodes"] = json!([
        {"path": "/dev/a", "hostPath": "/dev/null", "uid": 7, "gid": 44, "fileMode": 0o20660},
        {"path": "/dev/b", "hostPath": "/dev/null", "major": 195},
        {"path": "/dev/not-on-the-host", "type": "b", "major": 8, "minor": 3},
    ]);
    let mut container = plain_container();
    let spec = find(&[described]).unwrap();
    spec.inject(&["0".into()], true, &mut container);
    let found = crate::devices::find(&container.devices).unwrap();
    let rules = crate::devices::rules(&found, &[], false);
    let rules: Vec<String> = rules.iter().map(ToString::to_string).collect();
    let expected = ["c 1:3 rwm", "c 195:0 rwm", "b 8:3 rwm"].map(String::from);
    assert!(rules.ends_with(&expected), "{rules:?}");
    let node = &found[0].node;
    let settings = (node.uid(), node.gid(), node.file_mode());
    assert_eq!(settings, (Some(7), Some(44), Some(0o660)));
}
