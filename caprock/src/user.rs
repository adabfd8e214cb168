//! The operating system user who runs a command.

use std::process::Command;

/// Returns the name of the current user. Containers and CI systems often set neither `USER` nor
/// `LOGNAME`. A user without an account is named by its ID, and never mistaken for root.
pub fn current() -> String {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let uid = rustix::process::geteuid().as_raw();
    variable("USER")
        .or_else(|| variable("LOGNAME"))
        .or_else(|| name_in(&std::fs::read_to_string("/etc/passwd").ok()?, uid))
        .or_else(name_in_directory)
        .unwrap_or_else(|| match uid {
            0 => "root".to_owned(),
            _ => uid.to_string(),
        })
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
    fn account_is_found_by_its_user_id() {
        let passwd = "# accounts\nroot:x:0:0::/root:/bin/sh\nann:x:1000:0::/home/ann:/bin/sh\n";
        assert_eq!(name_in(passwd, 1000).as_deref(), Some("ann"));
        assert_eq!(name_in(passwd, 0).as_deref(), Some("root"));
        assert_eq!(name_in(passwd, 1001), None);
    }
}
