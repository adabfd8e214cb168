//! Tests of variables in job files.

use serde_json::json;

use crate::*;

fn jobs_with(text: &str, settings: &Settings) -> Result<Vec<Spec>, String> {
    let files = [("f".to_owned(), text.to_owned())];
    let parsed = parse_all(&files, "me", settings);
    parsed.map(|it| it.specs).map_err(|error| error.to_string())
}

fn jobs(text: &str, pairs: &[&str]) -> Result<Vec<Spec>, String> {
    let pairs: Vec<String> = pairs.iter().map(ToString::to_string).collect();
    jobs_with(text, &Settings::read(&[], &pairs).unwrap())
}

#[test]
fn file_with_variables_equals_the_file_with_their_values() {
    let text = "name: web-${{var.stage}}\nimage: shop:${{ var.tag }}\ncount: ${{ var.n }}
cpus: ${{ var.n }}\nmem: ${{ var.n }}GB\nstop_grace: '${{ var.n }}s'\nforce_pull: ${{ var.on }}
named_ports: {web: auto, admin: '90${{ var.n }}', db: auto}\nnetwork: bridge
container_ports:\n  web: 8${{ var.n }}\n  admin: 1\n  db: 2\nresource_pool: ${{ var.pool }}
service:\n  stop_first: yes\n  health:\n    tcp: ${{ var.on }}\n  routes:\n  - tcp: 700${{ var.n }}
env: {A: 1.10, B: , C: 8e12345}
variables: {stage: null, tag: 1.10, n: 2, on: true, pool: reserved}";
    let mut plain = text.rsplit_once('\n').unwrap().0.to_owned();
    for (name, value) in [("tag", "1.10"), ("n", "3"), ("on", "true")] {
        plain = plain.replace(&format!("${{{{ var.{name} }}}}"), value);
    }
    let plain = plain.replace("${{var.stage}}", "a");
    let plain = plain.replace("${{ var.pool }}", "reserved");
    let filled = jobs(text, &["stage=a", "n=3"]).unwrap();
    let expected = jobs(&plain, &[]).unwrap();
    assert_eq!(filled, expected);
    let text = |specs| serde_json::to_string(&specs).unwrap();
    assert_eq!(text(filled), text(expected));
}

#[test]
fn value_stays_text() {
    let text = "variables: {v: '', w: other}\nname: a\ncommand: [echo, '${{ var.v }}']
env:\n  A: ${{ var.v }}\nlabels: ['A=${{ var.v }}']\nfiles:\n  a: |\n    <${{ var.v }}>\n";
    for value in [
        "007",
        "1.10",
        "null",
        "~",
        "no",
        "",
        " a=b # c ",
        "x\nuser: root\n---\nname: b",
        "\"'\\n",
        "{secret: key}",
        "[a, *b, &c]",
        "${{ var.w }}",
        "$${{ grün",
    ] {
        let [spec] = &jobs(text, &[&format!("v={value}")]).unwrap()[..] else {
            panic!("{value:?} has added a job");
        };
        let json = json!(spec);
        assert_eq!(json["env"], json!({"A": value}));
        assert_eq!(json["labels"], json!({"A": value}));
        assert_eq!(json["files"], json!({"a": format!("<{value}>\n")}));
        assert_eq!(spec.user, "me");
        let escaped = value.replace("${{ var.", "$${{ var.");
        let plain = json!({"name": "a", "command": ["echo", escaped]}).to_string();
        assert_eq!(spec.command, jobs(&plain, &[]).unwrap()[0].command);
    }
}

#[test]
fn defaults_and_variable_files_stay_as_written() {
    for (written, value) in [
        ("007", "007"),
        ("1.10", "1.10"),
        ("8e12345", "8e12345"),
        ("no", "no"),
        ("''", ""),
        ("'null'", "null"),
    ] {
        let job = "name: a\ncommand: <${{ var.v }}>\nvariables:\n  v:";
        let by_default = jobs(&format!("{job} {written}"), &[]).unwrap();
        assert_eq!(by_default[0].command, format!("<{value}>"));
        let mut settings = Settings::default();
        settings.add_file("a", "v: earlier").unwrap();
        settings.add_file("b", &format!("v: {written}")).unwrap();
        settings.add_file("c", "# empty\n").unwrap();
        let set = jobs_with(&format!("{job} other"), &settings);
        assert_eq!(set.unwrap(), by_default);
        settings.add_file("d", "v: earlier").unwrap();
        let dotenv = format!("# shop\nexport v={written}");
        settings.add_file("e", &dotenv).unwrap();
        let set = jobs_with(&format!("{job} other"), &settings);
        assert_eq!(set.unwrap(), by_default);
    }
}

#[test]
fn variables_apply_to_every_job_of_their_file() {
    let (a, b) = (
        "name: a, command: '${{ var.v }}'",
        "name: b, image: '${{ var.v }}'",
    );
    for text in [
        format!("variables: {{v: x}}\n---\n{{{a}}}\n---\n{{{b}}}"),
        format!("- variables: {{v: x}}\n- {{{a}}}\n- {{{b}}}"),
        format!("[{{{a}}}, {{{b}, variables: {{v: x}}}}]"),
        format!("- &a {{{a}, variables: {{v: x}}}}\n- {{<<: *a, {b}}}"),
    ] {
        let specs = parse(&text, "me").unwrap();
        assert_eq!(specs.len(), 2, "{text}");
        assert_eq!(specs[0].command, "x");
        assert_eq!(specs[1].image.as_deref(), Some("x"));
    }
    let bare = "variables: {v: x}\n---\nname: a\ncommand: ${{ var.v }}\nservice:\n";
    assert!(parse(bare, "me").unwrap()[0].service.is_some());
    let files = [bare, "name: b\ncommand: ${{ var.v }}"].map(|it| (String::new(), it.to_owned()));
    let settings = Settings::read(&[], &["v=y".to_owned()]).unwrap();
    let error = parse_all(&files, "me", &settings).unwrap_err().to_string();
    assert!(error.contains("declares no variables"), "{error}");
}

#[test]
fn other_text_with_dollars_and_braces_is_unchanged() {
    let text = "echo $A ${B} $$ {{ port.http }} {{ var.v }}";
    let job = format!("name: a\ncommand: {text} $${{{{ var.v }}}} ${{{{ var.v }}}}\n");
    let with = parse(&format!("{job}variables: {{v: 1}}"), "me").unwrap();
    assert_eq!(with[0].command, format!("{text} ${{{{ var.v }}}} 1"));
}

#[test]
fn file_without_variables_cannot_use_one() {
    for fields in [
        "image: shop:${{ var.tag }}",
        "env: {A: '$ ${{var.tag|url}}'}",
        "env:\n  ${{ var.tag }}: a",
        "files: {a: '$${{ var.a }}${{ var.tag }}'}",
        "env: {variables: a, B: {template: '${{ var.tag }}'}}",
    ] {
        let error = jobs(&format!("name: a\ncommand: x\n{fields}"), &[]).unwrap_err();
        let expected = "variable 'tag' is used, but the file declares no variables";
        assert!(error.contains(expected), "{error}");
    }
    let others = "${{ github.sha }} $${{ vars.a }} {{ var.a }} $$";
    let text = format!("name: a\ncommand: {others} $${{{{ var.a }}}} $$${{{{var.b}}}}");
    assert_eq!(
        jobs(&text, &[]).unwrap()[0].command,
        format!("{others} ${{{{ var.a }}}} $${{{{var.b}}}}")
    );
}

#[test]
fn repeated_values_are_bounded() {
    let (value, uses) = ("x".repeat(200_000), "${{var.v}}".repeat(20_000));
    let text = format!("variables: {{v: {value}}}\nname: a\ncommand: {uses}");
    let error = parse(&text, "me").unwrap_err().to_string();
    assert!(error.contains("too large"), "{error}");
}

#[test]
fn errors_name_the_variable_and_its_line() {
    let mut wrong = Vec::new();
    let mut expect = |result: Result<Vec<Spec>, String>, start: &str, part: &str| match result {
        Err(error) if error.starts_with(start) && error.contains(part) => {}
        other => wrong.push(format!("{start} {part}: {other:?}")),
    };
    let job = "name: a\ncommand: ${{ var.v }}\nvariables:\n  v: many\n";
    for (more, line, part) in [
        ("  w:\n  u: null", 5, "--var w=VALUE"),
        ("  w:\n  u: null", 5, "Also missing: u"),
        ("  a b: 1", 5, "'a b' is not a valid name"),
        ("  w: [1]", 5, "expected a single value"),
        ("image: ${{ var.w }}", 5, "'w' is not declared"),
        ("files:\n  a: |\n    b\n    ${{ var.w }}", 8, "one of v"),
        ("image: ${{ vars.v }}", 5, "is not a variable"),
        ("image: ${{ var.v", 5, "is not a variable"),
        ("count: ${{ var.v }}", 5, "invalid number 'many'"),
        ("gang: ${{ var.v }}", 5, "true or false"),
        ("service: ${{ var.v }}", 5, "true or false"),
        ("${{ var.v }}: 1", 5, "name of a field"),
        (
            "env:\n  many: 1\n  ${{ var.v }}: 2",
            7,
            "'many' is set twice",
        ),
        ("image: ${{ var.v | b }}", 5, "there is no filter 'b'"),
        ("  w: ${{ var.u }}", 5, "'u' is not declared"),
        ("  u: ${{ var.w }}\n  w: a${{ var.u }}", 5, "a cycle"),
        ("args: [${{ var.v }}]", 5, "variable in quotes"),
        ("env: {A: ${{ var.v }}}", 5, "variable in quotes"),
        ("---\n- name: b", 6, "'- variables: ...'"),
        ("---\njobs:\n- name: b", 6, "no field 'jobs'"),
        ("cpu: 1", 5, "did you mean 'cpus'?"),
        ("---\nvariables: {v: 2}", 6, "another default in line 4"),
        ("---\nvariables: {}\ncommand: x", 6, "has no 'name'"),
    ] {
        let start = format!("f:{line}: ");
        expect(jobs(&format!("{job}{more}\n"), &[]), &start, part);
    }
    expect(jobs(job, &["w=1"]), "--var: ", "'w' is not declared");
    let required = job.replace("many", "");
    expect(jobs(&required, &["w=1"]), "--var: ", "one of v");
    let plain = "name: a\ncommand: x\n";
    expect(jobs(plain, &["v=1"]), "--var: ", "'v' is not declared");
    let unused = format!("{plain}variables:\n  A: b");
    expect(jobs(&unused, &[]), "f:4: ", "'env'");
    expect(jobs("variables:", &[]), "f: ", "contains no job");
    for (text, start, part) in [
        ("v: 1\nw: 2", "vars:2: ", "'w' is not declared"),
        ("\nv:\n", "vars:2: ", "'v' has no value"),
        ("v: 1\nv: 2", "vars:2: ", "set twice"),
        ("v: !secret db", "vars:1: ", "the YAML tag '!secret'"),
        ("\n", "vars ", "is empty"),
        ("v:\u{a0}1", "vars:1: ", "no-break space"),
        ("```yaml\nv: 1\n```", "vars:1: ", "Markdown"),
        ("v=1\nw=2", "vars: ", "'w' is not declared"),
        ("v=1\nw: 2", "vars:2: ", "NAME=value"),
        ("v: 1\n---\nv: 2", "vars:", "'---'"),
    ] {
        let mut settings = Settings::default();
        let added = settings.add_file("vars", text).map_err(|it| it.to_string());
        expect(added.and_then(|()| jobs_with(job, &settings)), start, part);
    }
    assert_eq!(wrong, [""; 0]);
}

#[test]
fn value_cannot_add_a_placeholder_to_a_template() {
    let text = "variables: {a: '{{ secret.other }}', b: shop}\nname: a\ncommand: x\n\
                env: {A: {template: '${{ var.a }} {{ secret.${{ var.b }}/key }}'}}";
    let spec = crate::parse(text, "me").unwrap().remove(0);
    assert_eq!(Vec::from_iter(spec.secret_names()), [("env", "shop/key")]);
    assert!(warnings(text, &[]).contains("the value of 'a' stays text"));
    let error = jobs(text, &["b=other }} "]).unwrap_err();
    assert!(error.contains("cannot contain braces"), "{error}");
}

fn warnings(text: &str, pairs: &[&str]) -> String {
    let pairs: Vec<String> = pairs.iter().map(ToString::to_string).collect();
    let (files, settings) = (
        [("f".to_owned(), text.to_owned())],
        Settings::read(&[], &pairs),
    );
    let parsed = parse_all(&files, "me", &settings.unwrap()).unwrap();
    parsed.warnings.join("\n")
}

#[test]
fn empty_value_passes_silently_only_if_it_is_the_default() {
    let job = |default: &str, field: &str| {
        format!("variables: {{v: {default}}}\nname: a\ncommand: x\nports: 1\n{field}")
    };
    let (route, suffix) = (
        "service: {routes: '${{ var.v }}/api'}",
        "image: a${{ var.v }}",
    );
    for (default, field, expected) in [
        ("null", route, "f:1: variable 'v' is required"),
        ("null", suffix, "f:1: variable 'v' is required"),
        ("a.example", route, "f:5: variable 'v' is empty"),
        ("web", "user: ${{ var.v }}", "f:5: variable 'v' is empty"),
    ] {
        let error = jobs(&job(default, field), &["v="]).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
    assert!(warnings(&job("-debug", suffix), &["v="]).contains("'v' is empty"));
    assert_eq!(warnings(&job("''", route), &["v="]), "");
}

#[test]
fn default_may_use_other_variables() {
    let text = "variables:\n  a: ${{ var.db }}.example\n  db: shop_${{ var.stage }}\n  \
                stage: staging\nname: a\ncommand: ${{ var.a }}";
    for (pair, command) in [
        ("stage=live", "shop_live.example"),
        ("db=other", "other.example"),
        ("stage=${{ var.db }}", "shop_${{ var.db }}.example"),
    ] {
        assert_eq!(jobs(text, &[pair]).unwrap()[0].command, command);
        assert_eq!(warnings(text, &[pair]), "");
    }
    let unused = warnings(text, &["db=other", "stage=live"]);
    assert_eq!(unused, "--var: no job uses the variable 'stage'");
    let uses = |name: &str| format!("${{{{var.{name}}}}}").repeat(1_000);
    let (first, second) = (uses("a"), uses("b"));
    let long = "x".repeat(100);
    let text = format!("name: a\ncommand: x\nvariables:\n  a: {long}\n  b: {first}\n  c: {second}");
    assert!(jobs(&text, &[]).unwrap_err().contains("too large"));
}

#[test]
fn variables_work_in_chosen_names_and_in_switches() {
    let text = "variables: {v: web, on: 'yes', off: false}\nname: a\ncommand: x
service: ${{ var.on }}\nidentity: ${{ var.off }}\nenv:\n  ${{ var.v }}_HOME: /a
files:\n  ${{ var.v }}.ini: {template: '${{ var.v }}'}\nnamed_ports:\n  ${{ var.v }}: auto
sidecars:\n- {name: b, command: z, secrets: {'${{ var.v }}': key}}";
    let plain = text
        .split_once('\n')
        .unwrap()
        .1
        .replace("${{ var.v }}", "web");
    let plain = plain
        .replace("${{ var.on }}", "true")
        .replace("${{ var.off }}", "false");
    assert_eq!(jobs(text, &[]).unwrap(), jobs(&plain, &[]).unwrap());
}

#[test]
fn filters_keep_a_value_from_changing_the_text_around_it() {
    let text = "variables: {v: null}\nname: a\ncommand: echo ${{ var.v | shell }}
env:\n  URL: //a:${{ var.v|url }}@b\nfiles:\n  a: '{\"a\": ${{ var.v | json }}} ${{ .Price }}'";
    let pairs = ["v=it's; \"a\"\n#"];
    let json = json!(jobs(text, &pairs).unwrap()[0]);
    assert_eq!(json["command"], "echo 'it'\\''s; \"a\"\n#'");
    assert_eq!(json["env"]["URL"], "//a:it%27s%3B%20%22a%22%0A%23@b");
    assert_eq!(
        json["files"]["a"],
        r#"{"a": "it's; \"a\"\n#"} ${{ .Price }}"#
    );
    assert_eq!(warnings(text, &pairs), "");
    let unfiltered = text.replace(" | shell", "");
    assert!(warnings(&unfiltered, &pairs).contains("write ${{ var.v | shell }}"));
    assert_eq!(warnings(&unfiltered, &["v=--two words"]), "");
    let around = |before: &str, after: &str| {
        let command = [before, "${{ var.v | shell }}", after].concat();
        warnings(&text.replace("${{ var.v | shell }}", &command), &pairs)
    };
    assert!(around("\"", "\"").contains("without quotes around it"));
    assert_eq!(around("\"it's\" \\\" ", ""), "");
}
