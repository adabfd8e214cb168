//! Normalizes request paths as Mesos does. It also serves each route under the name of its actor
//! (`/master/state`, `/slave(1)/state`), ignores empty segments (`//state`, `/state/`), and removes
//! trailing segments until a route matches (Mesos: 3rdparty/libprocess/src/process.cpp
//! `ProcessManager::handle` and `ProcessBase::consume`).

use percent_encoding::percent_decode_str;

/// Why a path cannot match any route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BadPath {
    /// It does not start with a slash.
    Relative,
    /// It contains a `..` segment.
    Upwards,
}

/// Removes the actor's name, empty segments and a trailing slash. As in Mesos, only the actor's
/// name is percent-decoded.
pub fn normalize(path: &str, actor: &str) -> Result<String, BadPath> {
    let rest = path.strip_prefix('/').ok_or(BadPath::Relative)?;
    if path.contains("/..") {
        return Err(BadPath::Upwards);
    }
    let mut parts = rest.split('/').filter(|part| !part.is_empty()).peekable();
    parts.next_if(|first| is_actor(first, actor));
    let parts: Vec<&str> = parts.collect();
    Ok(format!("/{}", parts.join("/")))
}

/// Returns whether the path begins with the actor's name.
pub fn names_actor(path: &str, actor: &str) -> bool {
    let mut parts = path.split('/').filter(|part| !part.is_empty());
    parts.next().is_some_and(|first| is_actor(first, actor))
}

fn is_actor(part: &str, actor: &str) -> bool {
    percent_decode_str(part).decode_utf8_lossy() == actor
}

/// Returns the path and its parents, longest first. The root does not count as a parent.
pub fn prefixes(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |longer| {
        let cut = longer.rfind('/').filter(|cut| *cut > 0)?;
        Some(&longer[..cut])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actor_name_and_empty_segments_are_removed() {
        let own = |path| normalize(path, "slave(1)");
        for (path, meant) in [
            ("/state", "/state"),
            ("/state/", "/state"),
            ("//state", "/state"),
            ("/state//", "/state"),
            ("//api//v1", "/api/v1"),
            ("/slave(1)/state", "/state"),
            ("//slave(1)//state", "/state"),
            ("/slave%281%29/api/v1/executor", "/api/v1/executor"),
            ("/slave(2)/state", "/slave(2)/state"),
            ("/%73tate", "/%73tate"),
            ("/slave(1)", "/"),
            ("//", "/"),
            ("/", "/"),
        ] {
            assert_eq!(own(path).as_deref(), Ok(meant), "{path}");
        }
        assert!(names_actor("//slave%281%29/state", "slave(1)"));
        assert!(!names_actor("/state/slave(1)", "slave(1)"));
        assert_eq!(own("state"), Err(BadPath::Relative));
        assert_eq!(own("/state/../flags"), Err(BadPath::Upwards));
    }

    #[test]
    fn a_path_has_its_parents_as_prefixes() {
        let of = |path| prefixes(path).collect::<Vec<_>>();
        assert_eq!(of("/api/v1/x"), ["/api/v1/x", "/api/v1", "/api"]);
        assert_eq!(of("/state"), ["/state"]);
        assert_eq!(of("/"), ["/"]);
    }
}
