//! The operating system user who runs a command.

use std::process::Command;

/// Returns the name of the current user, or of the one who has become root with sudo. Containers
/// and CI systems often set no variable for it. A user without an account is named by its ID, and
/// never mistaken for root.
pub fn current() -> String {
    let uid = rustix::process::geteuid().as_raw();
    name_in_variables(uid, |name| std::env::var(name).ok())
        .or_else(|| name_in(&std::fs::read_to_string("/etc/passwd").ok()?, uid))
        .or_else(name_in_directory)
        .unwrap_or_else(|| match uid {
            0 => "root".to_owned(),
            _ => uid.to_string(),
        })
}

fn name_in_variables(uid: u32, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    // With `sudo -u NAME`, the user has chosen that account.
    let invoker = (uid == 0).then_some("SUDO_USER");
    let names = invoker.into_iter().chain(["USER", "LOGNAME"]);
    names.filter_map(variable).find(|value| !value.is_empty())
}

fn name_in(passwd: &str, uid: u32) -> Option<String> {
    passwd.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(uid)).then(|| name.to_owned())
    })
}

/// Asks `id` for the user's name, because accounts from LDAP and similar services are not in
/// `/etc/passwd`.
fn name_in_directory() -> Option<String> {
    let output = Command::new("id").arg("-un").output().ok()?;
    let name = String::from_utf8(output.stdout).ok()?;
    Some(name.trim().to_owned()).filter(|name| output.status.success() && !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sudo_alone_does_not_make_the_user_root() {
        let name = |uid, invoker: &str, user: &str| {
            name_in_variables(uid, |name| match name {
                "SUDO_USER" => Some(invoker.to_owned()),
                _ => Some(user.to_owned()),
            })
        };
        assert_eq!(name(0, "ann", "root").as_deref(), Some("ann"));
        assert_eq!(name(0, "", "root").as_deref(), Some("root"));
        assert_eq!(name(999, "ann", "deploy").as_deref(), Some("deploy"));
    }

    #[test]
    fn account_is_found_by_its_user_id() {
        let passwd = "# accounts\nroot:x:0:0::/root:/bin/sh\nann:x:1000:0::/home/ann:/bin/sh\n";
        assert_eq!(name_in(passwd, 1000).as_deref(), Some("ann"));
        assert_eq!(name_in(passwd, 0).as_deref(), Some("root"));
        assert_eq!(name_in(passwd, 1001), None);
    }
}
