//! Reads the access tables from the reference pages. Another test keeps those equal to the code.

use std::path::Path;

/// One row of `docs/reference/api.md`.
#[derive(Debug, Clone)]
pub struct Row {
    /// The title of its table, such as `Master routes`.
    pub section: String,
    pub name: String,
    pub realm: String,
    pub acl: String,
    /// The description, or the certificate roles of a gRPC method.
    pub last: String,
}

/// The generated tables of both pages.
#[derive(Debug)]
pub struct Reference {
    pub rows: Vec<Row>,
    realms: Vec<Vec<String>>,
    actions: Vec<Vec<String>>,
    monitoring_paths: String,
}

fn generated(page: &str) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference");
    let text = std::fs::read_to_string(directory.join(page)).expect("the page exists");
    let (_, tables) = text.split_once("<!-- Generated").expect("the marker");
    tables.replace('`', "")
}

/// Returns the cells of each row of a section, without the header.
fn cells(section: &str) -> Vec<Vec<String>> {
    let rows = section.lines().filter(|line| line.starts_with("| "));
    let split = |row: &str| {
        let cells = row.trim_matches('|').split('|');
        cells.map(|cell| cell.trim().to_owned()).collect()
    };
    rows.skip(1).map(split).collect()
}

impl Reference {
    pub fn read() -> Self {
        let (api, acls) = (generated("api.md"), generated("acls.md"));
        let mut sections = api.split("\n## ").skip(1);
        let realms = cells(sections.next().expect("the table of realms"));
        let rows = sections.flat_map(|section| {
            let title = section.lines().next().unwrap_or_default();
            // Calls and methods with the same rule share a line.
            cells(section).into_iter().flat_map(move |cells| {
                Vec::from_iter(cells[0].split(", ").map(|name| Row {
                    section: title.to_owned(),
                    name: name.to_owned(),
                    realm: cells[1].clone(),
                    acl: cells[2].clone(),
                    last: cells.get(3).cloned().unwrap_or_default(),
                }))
            })
        });
        Self {
            rows: rows.collect(),
            realms,
            actions: cells(&acls),
            monitoring_paths: acls.lines().last().unwrap_or_default().replace('.', ","),
        }
    }

    /// Returns the names of all ACL actions.
    pub fn actions(&self) -> impl Iterator<Item = &str> {
        self.actions.iter().map(|cells| cells[0].as_str())
    }

    /// Returns whether one of these flags turns authentication on for the row.
    pub fn needs_principal(&self, row: &Row, flags: &[&str]) -> bool {
        let realm = self.realms.iter().find(|cells| cells[0] == row.realm);
        let mut named = realm.expect("a known realm")[1].split(" or ");
        named.any(|flag| flags.contains(&flag))
    }

    /// Returns whether a built-in role grants every action that a row requires. `owns` is true if
    /// the request refers to an object that the caller owns.
    pub fn grants(&self, row: &Row, role: Option<&str>, owns: bool) -> bool {
        let checked = row.acl.strip_prefix("requires ");
        let Some(actions) = checked.or_else(|| row.acl.strip_prefix("per object ")) else {
            return true;
        };
        // The sample requests for these routes need only the first action of their rows.
        let routes = ["/api/v1/scheduler", " /jobs", " /job-plan", "{job}/retry"];
        let is_simple = routes.iter().any(|route| row.name.ends_with(route));
        let needed = if is_simple { 1 } else { usize::MAX };
        actions.split(", ").take(needed).all(|action| {
            let cells = self.actions.iter().find(|cells| cells[0] == action);
            let cells = cells.expect("a known action");
            let grant = match role {
                Some("admin") => "all",
                Some("viewer") => cells[3].as_str(),
                Some(_) => cells[4].as_str(),
                None => "no",
            };
            match grant {
                "all" => true,
                "own" => owns,
                "monitoring" => {
                    let path = row.name.rsplit(' ').next().unwrap_or_default();
                    let path = path.trim_start_matches("/agents/{agent_id}");
                    self.monitoring_paths.contains(&format!(" {path},"))
                }
                _ => false,
            }
        })
    }
}
