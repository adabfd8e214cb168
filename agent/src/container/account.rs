//! Looks up the user that a container runs as through NSS, which also knows the users of
//! directory services such as LDAP. Each lookup may block on the network.

use std::ffi::CString;
use std::io;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::unistd::{Group, User, getgrouplist};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// For how long the last answer is used again. Two lookups are a noticeable part of a short task.
const ANSWER_LIFETIME: Duration = Duration::from_millis(100);

static LAST_ACCOUNT: Last<String, Option<Account>> = Last(Mutex::new(None));
static LAST_ENTRY: Last<u32, User> = Last(Mutex::new(None));

/// The last successful lookup, and its time.
struct Last<K, V>(Mutex<Option<(K, V, Instant)>>);

impl<K: PartialEq, V: Clone> Last<K, V> {
    fn get_or<E>(&self, key: K, look_up: impl FnOnce() -> Result<V, E>) -> Result<V, E> {
        if let Some((known, value, at)) = &*self.0.lock()
            && *known == key
            && at.elapsed() < ANSWER_LIFETIME
        {
            return Ok(value.clone());
        }
        let value = look_up()?;
        *self.0.lock() = Some((key, value.clone(), Instant::now()));
        Ok(value)
    }
}

/// The IDs of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub uid: u32,
    pub gid: u32,
    /// All groups, the primary one included. Empty if the image of the container determines them.
    pub groups: Vec<u32>,
}

impl Account {
    /// Permanently switches to this account. Only the calling thread changes, so a process must
    /// call this before it starts other threads.
    pub fn switch_to(&self) -> io::Result<()> {
        use rustix::process::{Gid, Uid};
        let groups: Vec<Gid> = self.groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
        rustix::thread::set_thread_groups(&groups)?;
        let gid = Gid::from_raw(self.gid);
        rustix::thread::set_thread_res_gid(gid, gid, gid)?;
        let uid = Uid::from_raw(self.uid);
        rustix::thread::set_thread_res_uid(uid, uid, uid)?;
        Ok(())
    }
}

/// The reason why a container cannot run as the requested user.
#[derive(Debug, thiserror::Error)]
pub enum AccountError {
    /// No such user.
    #[error("Failed to get user information for '{0}': no such user")]
    Unknown(String),
    /// The user database cannot be read.
    #[error("Failed to get user information for '{0}': {1}")]
    Unreadable(String, #[source] io::Error),
    /// The user differs from the agent's, and the agent is not root.
    #[error("Failed to switch to user '{0}': the agent does not run as root")]
    NotRoot(String),
}

/// Looks up a user by name or number. Returns `None` for this process's own user.
pub fn lookup(user: &str) -> Result<Option<Account>, AccountError> {
    LAST_ACCOUNT.get_or(user.to_owned(), || look_up_now(user))
}

fn look_up_now(user: &str) -> Result<Option<Account>, AccountError> {
    let unreadable = |error| AccountError::Unreadable(user.to_string(), error);
    let found = find(user).map_err(unreadable)?;
    let found = found.ok_or_else(|| AccountError::Unknown(user.to_string()))?;
    let me = rustix::process::geteuid();
    if found.uid.as_raw() == me.as_raw() {
        return Ok(None);
    }
    if !me.is_root() {
        return Err(AccountError::NotRoot(user.to_string()));
    }
    account_of(&found).map(Some).map_err(unreadable)
}

/// Parses `UID` or `UID:GID`. Without a `GID`, the groups are looked up in the image later. Each
/// number has one spelling and root is excluded, so that an ACL cannot be evaded with an alias.
pub fn numeric(user: &str) -> Option<Account> {
    let number = |text: &str| {
        let id = text
            .parse::<i32>()
            .ok()
            .filter(|id| id.to_string() == text)?;
        u32::try_from(id).ok()
    };
    let (uid, gid) = user.split_once(':').unwrap_or((user, "0"));
    let (uid, gid) = (number(uid).filter(|uid| *uid != 0)?, number(gid)?);
    let groups = user.contains(':').then_some(gid).into_iter().collect();
    Some(Account { uid, gid, groups })
}

/// Returns the entry of a user ID, unless the host has none or cannot look it up.
pub fn entry_of(uid: u32) -> Option<User> {
    let look_up = || User::from_uid(uid.into()).ok().flatten().ok_or(());
    LAST_ENTRY.get_or(uid, look_up).ok()
}

/// Returns the name of a user, or the number if it has no name.
pub fn user_name(uid: u32) -> String {
    entry_of(uid).map_or_else(|| uid.to_string(), |user| user.name)
}

/// Returns the name of a group, or the number if it has no name.
pub fn group_name(gid: u32) -> String {
    let group = Group::from_gid(gid.into()).ok().flatten();
    group.map_or_else(|| gid.to_string(), |group| group.name)
}

fn find(user: &str) -> io::Result<Option<User>> {
    // Some sources report a missing user, or their own absence, as an error.
    let existing = |found| match found {
        Err(Errno::ENOENT | Errno::ESRCH) => Ok(None),
        other => other,
    };
    // A directory may ignore case or add a domain. No such alias may evade an ACL for root.
    let is_meant = |found: &User| found.name == user || !found.uid.is_root();
    let named = existing(User::from_name(user))?.filter(is_meant);
    let number = user.parse::<u32>().ok().filter(|it| it.to_string() == user);
    Ok(match (named, number) {
        (None, Some(uid)) => existing(User::from_uid(uid.into()))?,
        (named, _) => named,
    })
}

fn account_of(user: &User) -> io::Result<Account> {
    let groups = getgrouplist(&CString::new(user.name.as_str())?, user.gid)?;
    let mut groups: Vec<u32> = groups.into_iter().map(|gid| gid.as_raw()).collect();
    groups.sort_unstable();
    groups.dedup();
    Ok(Account {
        uid: user.uid.as_raw(),
        gid: user.gid.as_raw(),
        groups,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_is_found_by_name_or_by_the_one_spelling_of_its_number() {
        let uid = |user| find(user).unwrap().map(|found| found.uid.as_raw());
        assert_eq!([uid("root"), uid("0")], [Some(0); 2]);
        for unknown in ["", "00", "+0", "root\0", "no-such-user-here"] {
            assert_eq!(uid(unknown), None, "{unknown:?}");
        }
        let root = account_of(&entry_of(0).unwrap()).unwrap();
        assert!(root.groups.contains(&root.gid));
    }

    #[test]
    fn numeric_users_have_one_spelling() {
        let ids = |user| numeric(user).map(|account| (account.uid, account.gid));
        assert_eq!(ids("1500"), Some((1500, 0)));
        assert_eq!(ids("1500:20"), Some((1500, 20)));
        for invalid in [
            "0",
            "0:5",
            "00",
            "+7",
            "07",
            "-1",
            "4294967295",
            "7:",
            "web",
            "",
        ] {
            assert_eq!(ids(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn error_names_the_unknown_user() {
        let text = lookup("no-such-user-here").unwrap_err().to_string();
        assert!(text.contains("'no-such-user-here'"), "{text}");
        assert_eq!(user_name(0), "root");
        assert_eq!(group_name(1_234_567_890), "1234567890");
    }
}
