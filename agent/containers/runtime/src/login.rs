//! Gives the user of a container an entry in the image's `/etc/passwd`, and a home directory that
//! it can write. Programs such as PostgreSQL, Git and SSH refuse to run without them.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{
    CWD, FileType, Mode, OFlags, ResolveFlags, Stat, fstat, mkdirat, openat, openat2,
};
use rustix::io::Errno;

use crate::container::{Account, Container, Login};
use crate::users::Users;

/// Sets `HOME` if needed, and adds the missing entries to the mounted root filesystem, whose
/// changes are discarded with the container.
pub fn provide(container: &mut Container, root: &Path, account: &Account) -> io::Result<()> {
    let Some(login) = container.login.clone() else {
        return Ok(());
    };
    let users = Users::read(root)?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = openat(CWD, root, flags, Mode::empty())?;
    let home = choose_home(container, &login, &users, &root, account);
    container.environment.retain(|(name, _)| name != "HOME");
    container.environment.push(("HOME".into(), home.clone()));
    let Account { uid, gid, .. } = *account;
    let is_field = |text: &String| !text.contains([':', '\n']);
    let name = login.name.filter(is_field).unwrap_or_else(|| match uid {
        0 => "root".to_owned(),
        _ => format!("user{uid}"),
    });
    if !users.has_account(uid) {
        let home = Some(home).filter(is_field).unwrap_or_else(|| "/".into());
        let entry = format!("{name}:x:{uid}:{gid}::{home}:/bin/sh");
        append(&root, "etc/passwd", &users.passwd, &entry)?;
    }
    if !users.has_group(gid) {
        append(
            &root,
            "etc/group",
            &users.group,
            &format!("{name}:x:{gid}:"),
        )?;
    }
    Ok(())
}

/// Prefers the variable to the image's entry, and both to the spare directory.
fn choose_home(
    container: &Container,
    login: &Login,
    users: &Users,
    root: &OwnedFd,
    account: &Account,
) -> String {
    let variable = container.environment.iter().find(|it| it.0 == "HOME");
    let variable = variable.map(|it| it.1.as_str());
    let is_writable = |home: &&str| {
        let is_volume =
            |it: &crate::Mount| !it.read_only && Path::new(home).starts_with(&it.target);
        account.uid == 0
            || container.mounts.iter().any(is_volume)
            || status(root, home).is_ok_and(|found| may_write(&found, account))
    };
    let mut known = variable.into_iter().chain(users.home_of(account.uid));
    let chosen = variable.filter(|_| login.keeps_home);
    match chosen.or_else(|| known.find(is_writable)) {
        Some(home) => home.to_owned(),
        None => login.spare_home.to_string_lossy().into_owned(),
    }
}

fn may_write(dir: &Stat, account: &Account) -> bool {
    let is_member = dir.st_gid == account.gid || account.groups.contains(&dir.st_gid);
    let bits = match (dir.st_uid == account.uid, is_member) {
        (true, _) => 0o300,
        (false, true) => 0o030,
        (false, false) => 0o003,
    };
    FileType::from_raw_mode(dir.st_mode).is_dir() && dir.st_mode & bits == bits
}

/// Examines a file without opening it, because an image may have a device at any path.
fn status(root: &OwnedFd, path: &str) -> rustix::io::Result<Stat> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    fstat(openat2(
        root,
        path,
        flags,
        Mode::empty(),
        ResolveFlags::IN_ROOT,
    )?)
}

/// Appends a line to a file in `etc`, which has the text `before` or does not exist.
fn append(root: &OwnedFd, path: &str, before: &str, line: &str) -> io::Result<()> {
    match status(root, path) {
        Ok(found) if FileType::from_raw_mode(found.st_mode).is_file() => {}
        Ok(_) => return Err(io::Error::other(format!("/{path} is not a regular file"))),
        Err(_) => match mkdirat(root, "etc", Mode::from_raw_mode(0o755)) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        },
    }
    let flags = OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE | OFlags::CLOEXEC;
    let mode = Mode::from_raw_mode(0o644);
    let mut file = File::from(openat2(root, path, flags, mode, ResolveFlags::IN_ROOT)?);
    let is_complete = before.is_empty() || before.ends_with('\n');
    writeln!(file, "{}{line}", if is_complete { "" } else { "\n" })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;
    use crate::describe::tests::plain_container;

    /// Returns the `HOME` of the user 4321, whose variable may be set by the image or by the task.
    fn home(root: &Path, variable: Option<&str>, keeps_home: bool) -> io::Result<String> {
        let mut container = plain_container();
        container.environment = Vec::from_iter(variable.map(|it| ("HOME".into(), it.into())));
        container.login = Some(Login {
            name: Some("shop".into()),
            spare_home: "/spare".into(),
            keeps_home,
        });
        let account = Account {
            uid: 4321,
            gid: 4322,
            groups: vec![4322],
        };
        provide(&mut container, root, &account)?;
        Ok(container.environment.remove(0).1)
    }

    #[test]
    fn unknown_user_gets_one_entry_and_a_writable_home() {
        let root = tempfile::tempdir().unwrap();
        let (root, read) = (root.path(), |path| fs::read_to_string(path).unwrap());
        fs::create_dir(root.join("etc")).unwrap();
        fs::write(root.join("etc/passwd"), "root:x:0:0::/root:/bin/sh").unwrap();
        for (name, mode) in [("root", 0o755), ("open", 0o777)] {
            fs::create_dir(root.join(name)).unwrap();
            fs::set_permissions(root.join(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        assert_eq!(home(root, None, false).unwrap(), "/spare");
        assert_eq!(home(root, Some("/root"), false).unwrap(), "/spare");
        assert_eq!(home(root, Some("/open"), false).unwrap(), "/open");
        assert_eq!(home(root, Some("/root"), true).unwrap(), "/root");
        let expected = "root:x:0:0::/root:/bin/sh\nshop:x:4321:4322::/spare:/bin/sh\n";
        assert_eq!(read(root.join("etc/passwd")), expected);
        assert_eq!(read(root.join("etc/group")), "shop:x:4322:\n");
    }

    #[test]
    fn entry_is_written_only_inside_the_image() {
        let (root, host) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        home(root.path(), None, false).unwrap();
        let (passwd, outside) = (root.path().join("etc/passwd"), host.path().join("passwd"));
        fs::remove_file(&passwd).unwrap();
        fs::write(&outside, "").unwrap();
        symlink(&outside, &passwd).unwrap();
        home(root.path(), None, false).unwrap_err();
        assert_eq!(fs::read_to_string(outside).unwrap(), "");
    }
}
