//! Resolves users and groups in an image's `/etc/passwd` and `/etc/group`, as Docker does.

use std::io::Read;
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat, openat2};

use crate::container::Account;
use crate::error::Error;

/// Anything beyond this size is ignored.
const FILE_MAX_BYTES: u64 = 4 << 20;
/// Docker's limit for user and group IDs.
const ID_MAX: u32 = i32::MAX as u32;

/// The contents of the two files.
#[derive(Debug, Clone, Default)]
pub struct Users {
    pub passwd: String,
    pub group: String,
}

impl Users {
    /// Reads the files, resolving symbolic links within the root. A missing file counts as empty.
    pub fn read(root: &Path) -> std::io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = openat(CWD, root, flags, Mode::empty())?;
        let text = |path: &str| -> std::io::Result<String> {
            let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let file = openat2(&root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT);
            let file = match file {
                Err(rustix::io::Errno::NOENT | rustix::io::Errno::NOTDIR) => {
                    return Ok(String::new());
                }
                other => std::fs::File::from(other?),
            };
            if !file.metadata()?.is_file() {
                return Ok(String::new());
            }
            let mut bytes = Vec::new();
            file.take(FILE_MAX_BYTES).read_to_end(&mut bytes)?;
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        Ok(Self {
            passwd: text("etc/passwd")?,
            group: text("etc/group")?,
        })
    }

    /// Resolves `user[:group]`, by name or number. An empty user means root.
    pub fn account(&self, query: &str) -> Result<Account, Error> {
        let (user, group) = match query.trim().split_once(':') {
            Some((user, group)) => (
                user.trim(),
                Some(group.trim()).filter(|one| !one.is_empty()),
            ),
            None => (query.trim(), None),
        };
        let user = if user.is_empty() { "0" } else { user };
        let (name, uid, gid) = match (self.user(user), id(user)) {
            (Some((name, uid, gid)), _) => (Some(name), uid, gid),
            (None, Some(uid)) => (None, uid, 0),
            (None, None) => {
                return Err(Error::UnknownUser(user.into()));
            }
        };
        if let Some(group) = group {
            let gid = self.group(group)?;
            return Ok(Account {
                uid,
                gid,
                groups: vec![gid],
            });
        }
        Ok(self.with_groups(name, uid, gid))
    }

    /// Resolves the groups of a user ID. Unlike [`Self::account`], it never takes the number for a
    /// name, so an image cannot change the ID that an ACL has allowed.
    pub fn of_uid(&self, uid: u32) -> Account {
        match self.users().find(|(_, known, _)| *known == uid) {
            Some((name, _, gid)) => self.with_groups(Some(name), uid, gid),
            None => self.with_groups(None, uid, 0),
        }
    }

    /// Returns whether the image has an account with this ID.
    pub fn has_account(&self, uid: u32) -> bool {
        self.users().any(|(_, known, _)| known == uid)
    }

    pub fn has_group(&self, gid: u32) -> bool {
        self.groups().any(|(_, known, _)| known == gid)
    }

    /// Returns the home directory in the entry of a user ID.
    pub fn home_of(&self, uid: u32) -> Option<&str> {
        let has_uid = |line: &&str| line.split(':').nth(2).and_then(id) == Some(uid);
        let home = self.passwd.lines().find(has_uid)?.split(':').nth(5);
        home.filter(|home| !home.is_empty())
    }

    fn with_groups(&self, name: Option<&str>, uid: u32, gid: u32) -> Account {
        let member_of = self.groups().filter_map(|(_, gid, members)| {
            let mut members = members.split(',').map(str::trim);
            members.any(|member| Some(member) == name).then_some(gid)
        });
        let mut groups: Vec<u32> = std::iter::once(gid).chain(member_of).collect();
        groups.sort_unstable();
        groups.dedup();
        Account { uid, gid, groups }
    }

    /// Resolves a group by name or number.
    pub fn group(&self, query: &str) -> Result<u32, Error> {
        let named = self.groups().find(|(name, ..)| *name == query);
        named
            .map(|(_, gid, _)| gid)
            .or_else(|| id(query))
            .ok_or_else(|| Error::UnknownGroup(query.into()))
    }

    /// Looks up a user by name, then by number.
    fn user(&self, query: &str) -> Option<(&str, u32, u32)> {
        let by_name = self.users().find(|(name, ..)| *name == query);
        by_name.or_else(|| {
            let query = id(query)?;
            self.users().find(|(_, uid, _)| *uid == query)
        })
    }

    fn users(&self) -> impl Iterator<Item = (&str, u32, u32)> {
        self.passwd.lines().filter_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next()?;
            let uid = id(fields.nth(1)?)?;
            Some((name, uid, id(fields.next()?)?))
        })
    }

    fn groups(&self) -> impl Iterator<Item = (&str, u32, &str)> {
        self.group.lines().filter_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next()?;
            let gid = id(fields.nth(1)?)?;
            Some((name, gid, fields.next().unwrap_or_default()))
        })
    }
}

fn id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|id| *id <= ID_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_groups_resolve_by_name_or_number() {
        let users = Users {
            passwd: "root:x:0:0:root:/root:/bin/sh\r\nbroken\nweb:x:33:34::/:\n7:x:70:71::/:\n"
                .into(),
            group: "root:x:0:\nweb:x:34:\naudio:x:29:web,x\nten:x:10:other\n".into(),
        };
        let of = |query: &str| {
            let account = users.account(query).map_err(|error| error.to_string())?;
            Ok::<_, String>((account.uid, account.gid, account.groups))
        };
        assert_eq!(of(""), Ok((0, 0, vec![0])));
        assert_eq!(of("web"), Ok((33, 34, vec![29, 34])));
        assert_eq!(of("33"), Ok((33, 34, vec![29, 34])));
        assert_eq!(of("web:ten"), Ok((33, 10, vec![10])));
        assert_eq!(of("web:"), Ok((33, 34, vec![29, 34])));
        assert_eq!(of("1234:5"), Ok((1234, 5, vec![5])));
        assert_eq!(of("1234"), Ok((1234, 0, vec![0])));
        assert_eq!(of("7"), Ok((70, 71, vec![71])), "a name may be a number");
        assert!(
            of("nobody")
                .unwrap_err()
                .contains("'nobody' in /etc/passwd")
        );
        assert!(
            of("web:staff")
                .unwrap_err()
                .contains("'staff' in /etc/group")
        );
        assert!(of("4294967295").is_err());
        assert_eq!(users.group("audio").unwrap(), 29);
    }

    #[test]
    fn symbolic_links_resolve_within_the_image() {
        let root = tempfile::tempdir().unwrap();
        assert!(Users::read(root.path()).unwrap().passwd.is_empty());
        std::fs::create_dir_all(root.path().join("etc/real")).unwrap();
        std::fs::write(root.path().join("etc/real/passwd"), "me:x:5:5::/:").unwrap();
        std::os::unix::fs::symlink("/etc/real/passwd", root.path().join("etc/passwd")).unwrap();
        std::os::unix::fs::symlink("../../../../../etc/group", root.path().join("etc/group"))
            .unwrap();
        let users = Users::read(root.path());
        // Inside the image the second link is a loop; outside, it would lead to the host's file.
        assert!(users.is_err());
        std::fs::remove_file(root.path().join("etc/group")).unwrap();
        let users = Users::read(root.path()).unwrap();
        assert_eq!(users.account("me").unwrap().uid, 5);
    }
}
