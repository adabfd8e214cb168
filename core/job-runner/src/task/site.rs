//! What a task learns about its size, its agent and its gang.

use std::collections::BTreeMap;

use caprock_jobs::spec::{Spec, constraint};
use caprock_model::template::{ATTRIBUTE_PREFIX, GangList, SIZE_PREFIX, Size};
use caprock_proto::mesos::v1::AgentInfo;

/// Where a task starts, and with which others.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Site<'a> {
    pub agent: Option<&'a AgentInfo>,
    pub gang: Option<&'a Gang>,
}

impl Site<'_> {
    pub(super) fn attribute(self, name: &str) -> Option<String> {
        let values = Vec::from_iter(constraint::values(self.agent?, name));
        (!values.is_empty()).then(|| values.join(","))
    }

    /// Returns the variables for a container's size and for the attributes of its agent.
    pub(super) fn variables(self, spec: &Spec) -> BTreeMap<String, String> {
        let variable = |prefix: &str, name: &str| {
            let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
            format!("{prefix}{}", name.to_ascii_uppercase())
        };
        let sizes = Size::RESOURCES.map(|it| (variable(SIZE_PREFIX, it), size(spec, Size::of(it))));
        let attributes = self.agent.iter().flat_map(|it| &it.attributes);
        // The directories that an agent lists for teams are not meant for programs.
        let attributes = attributes.filter(|it| !it.name.starts_with("host_path/"));
        let attributes = attributes.filter_map(|it| {
            let value = self.attribute(&it.name).filter(|it| !it.contains('\0'))?;
            Some((variable(ATTRIBUTE_PREFIX, &it.name), value))
        });
        sizes.into_iter().chain(attributes).collect()
    }
}

pub(super) fn size(spec: &Spec, size: Size<'_>) -> String {
    size.format(match size.resource {
        "cpus" => spec.cpus,
        "mem" => spec.mem.0,
        "disk" => spec.disk.0,
        _ => spec.gpus.into(),
    })
}

/// The addresses of the tasks of a gang, in the order of their indexes.
#[derive(Debug, Default)]
pub(crate) struct Gang {
    hosts: Vec<String>,
    ports: Vec<String>,
    peers: Vec<String>,
}

impl Gang {
    /// Adds the next task, with its first port.
    pub fn add(&mut self, host: &str, port: Option<u64>) {
        self.hosts.push(host.to_owned());
        if let Some(port) = port {
            self.ports.push(port.to_string());
            self.peers.push(match host.contains(':') {
                true => format!("[{host}]:{port}"),
                false => format!("{host}:{port}"),
            });
        }
    }

    pub(super) fn list(&self, list: GangList) -> &[String] {
        match list {
            GangList::Hosts => &self.hosts,
            GangList::Ports => &self.ports,
            GangList::Peers => &self.peers,
        }
    }

    pub(super) fn variables(&self) -> [(&'static str, String); 3] {
        GangList::ALL.map(|it| (it.variable(), self.list(it).join(",")))
    }
}
