//! Writes the tables of fields in `docs/reference/jobs.md` from the job schema.

use serde_json::Value;

/// The definitions of the schema that have a table.
const TABLES: [&str; 4] = ["Job", "ServiceSettings", "Health", "Sidecar"];
const END: &str = "<!-- end -->";

/// The sections that explain a field further. They are not in the doc comments, because editors and
/// the Python package show those without the manual.
const LINKS: &[(&str, &str)] = &[
    ("after", "#dependencies"),
    ("array", "#arrays"),
    ("canaries", "../guides/services.md#canaries"),
    ("constraints", "#placement"),
    ("container_ports", "#networks"),
    ("duration", "scheduling.md#the-length-of-a-task"),
    ("fetch", "#downloads"),
    ("files", "#files-and-volumes"),
    ("force_pull", "containers.md#images"),
    ("gang", "scheduling.md#gangs"),
    ("health", "#readiness"),
    ("identity", "task-tokens.md"),
    ("image", "../guides/containers.md#run-an-image"),
    ("lost_after", "scheduling.md#drains-and-lost-agents"),
    ("max_failures", "#arrays"),
    ("mem", "containers.md#limits"),
    ("named_ports", "#the-order-of-ports"),
    ("network", "#networks"),
    ("output", "#working-directory-and-output"),
    ("preemptible", "scheduling.md#preemption"),
    ("role", "../guides/concepts.md#roles-and-quotas"),
    ("routes", "../guides/routing.md"),
    ("schedule", "#schedules"),
    ("secrets", "../guides/secrets.md"),
    ("service", "#services"),
    ("sidecars", "#sidecars"),
    ("slurm", "../guides/from-slurm.md"),
    ("stop_main_only", "#the-main-program"),
    ("team", "../operating/teams.md"),
    ("time_limit", "#time-limits"),
    ("variables", "#variables"),
    ("volumes", "#files-and-volumes"),
];

/// Returns the page with a current table between each `<!-- DEFINITION -->` and the next [`END`].
pub fn with_tables(page: &str, schema: &Value) -> String {
    let mut page = page.to_owned();
    for name in TABLES {
        let start = format!("<!-- {name} -->");
        let (before, rest) = page.split_once(&start).expect(name);
        let (_, after) = rest.split_once(END).expect(name);
        let table = table(&schema["definitions"][name]);
        page = format!("{before}{start}\n\n{table}\n{END}{after}");
    }
    page
}

fn table(definition: &Value) -> String {
    let fields = definition["properties"].as_object().expect("a map");
    let mut table = "| Field | Default | Meaning |\n|---|---|---|\n".to_owned();
    for (name, field) in fields {
        let description = field["description"].as_str().expect(name);
        let stated = description.rsplit_once(" Default: ");
        let mut required = definition["required"].as_array().into_iter().flatten();
        let default = match (stated, &field["default"]) {
            (Some((_, text)), _) => text.trim_end_matches('.').to_owned(),
            _ if required.any(|it| it == name.as_str()) => "required".to_owned(),
            (None, Value::Null) => String::new(),
            (None, Value::String(text)) => format!("`{text}`"),
            (None, value) => format!("`{}`", value.to_string().trim_end_matches(".0")),
        };
        let meaning = stated.map_or(description, |(meaning, _)| meaning);
        let label = match LINKS.iter().find(|it| it.0 == name.as_str()) {
            Some((_, target)) => format!("[`{name}`]({target})"),
            None => format!("`{name}`"),
        };
        table += &format!("| {label} | {default} | {meaning} |\n");
    }
    table
}
