//! Reading `/proc`: who is whose child, and what a process tree has used. Linux has no call
//! that signals a whole tree, so the tree is walked, as Mesos does (stout/os/killtree.hpp).

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// One line of `/proc/<pid>/stat`, as far as it is used here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Process {
    pub pid: u32,
    pub parent: u32,
    pub group: u32,
    pub session: u32,
    pub threads: u32,
    /// Clock ticks in user and in system mode, with those of children that were waited for.
    pub user_ticks: u64,
    pub system_ticks: u64,
    pub resident_pages: u64,
    /// It has ended, and its parent has not taken note of it.
    pub zombie: bool,
}

/// Every process that this one can see, by pid.
pub fn processes() -> BTreeMap<u32, Process> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return BTreeMap::new();
    };
    entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter_map(|pid: u32| Some((pid, process(pid)?)))
        .collect()
}

/// One process, if it is there.
pub fn process(pid: u32) -> Option<Process> {
    parse_stat(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

/// Whether a process is PID 1 of a namespace and certainly has no use for a signal. The kernel
/// discards such a signal, where any other process would be terminated by it.
pub fn is_deaf(pid: u32, signal: i32) -> bool {
    let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
    let is_unused = || {
        let status = read("status");
        has_no_default(&status, signal)
            && !is_in_mask(&status, "SigBlk:", signal)
            && field(&status, "Threads:") == Some("1")
    };
    // A signal looks unblocked during sigwait(3), which only the wait channel reveals.
    let is_elsewhere = |channel: &str| channel.len() > 1 && !channel.contains("sigtimedwait");
    is_unused() && is_elsewhere(&read("wchan")) && is_unused()
}

/// Whether a process is a shell that neither traps nor ignores a signal.
pub fn is_shell_without_trap(pid: u32, signal: i32) -> bool {
    const SHELLS: [&str; 7] = ["sh", "ash", "bash", "dash", "ksh", "mksh", "zsh"];
    let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let arguments = String::from_utf8_lossy(&arguments);
    let program = arguments.split('\0').next().unwrap_or_default();
    let name = program.rsplit(['/', '-']).next().unwrap_or_default();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    SHELLS.contains(&name) && !is_handled(&status, signal)
}

fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .map(str::trim)
}

/// A mask that cannot be read counts as containing the signal.
fn is_in_mask(status: &str, name: &str, signal: i32) -> bool {
    let mask = field(status, name).and_then(|mask| u64::from_str_radix(mask, 16).ok());
    mask.is_none_or(|mask| mask >> (signal - 1) & 1 == 1)
}

fn is_handled(status: &str, signal: i32) -> bool {
    is_in_mask(status, "SigCgt:", signal) || is_in_mask(status, "SigIgn:", signal)
}

fn has_no_default(status: &str, signal: i32) -> bool {
    let pids = field(status, "NSpid:")
        .unwrap_or_default()
        .split_whitespace();
    let is_first = pids.clone().count() > 1 && pids.last() == Some("1");
    is_first && !is_handled(status, signal)
}

/// Whether the environment that a process was started with names this folder, or one in it.
pub fn environment_names(pid: u32, folder: &Path) -> bool {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    names(&environment, folder.as_os_str().as_encoded_bytes())
}

fn names(text: &[u8], folder: &[u8]) -> bool {
    // Not one whose name only begins in the same way.
    let ends = |next: Option<&u8>| matches!(next, None | Some(b'\0' | b'/' | b':'));
    let mut windows = text.windows(folder.len().max(1)).enumerate();
    windows.any(|(at, window)| window == folder && ends(text.get(at + folder.len())))
}

/// The processes below `root` (which is not among them), parents before children.
pub fn descendants(processes: &BTreeMap<u32, Process>, root: u32) -> Vec<Process> {
    let mut children: BTreeMap<u32, Vec<&Process>> = BTreeMap::new();
    for process in processes.values() {
        children.entry(process.parent).or_default().push(process);
    }
    let mut found: Vec<Process> = Vec::new();
    let mut next = vec![root];
    while let Some(parent) = next.pop() {
        // A pid leads to its children once: /proc is read without a lock, so a loop of
        // parents is possible in theory.
        for child in children.remove(&parent).unwrap_or_default() {
            found.push(*child);
            next.push(child.pid);
        }
    }
    found
}

/// The command name is in parentheses and may itself hold spaces and parentheses.
fn parse_stat(text: &str) -> Option<Process> {
    let (head, tail) = text.rsplit_once(')')?;
    let pid = head.split_whitespace().next()?.parse().ok()?;
    let fields: Vec<&str> = tail.split_whitespace().collect();
    // Field 3 of proc(5) is the first one after the name.
    let number = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
    let small = |field: usize| number(field).and_then(|value| u32::try_from(value).ok());
    Some(Process {
        pid,
        parent: small(4)?,
        group: small(5)?,
        session: small(6)?,
        threads: small(20)?,
        user_ticks: number(14)? + number(16)?,
        system_ticks: number(15)? + number(17)?,
        resident_pages: number(24)?,
        zombie: matches!(fields.first(), Some(&"Z" | &"X")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_hold_anything() {
        let text = "42 (a) b (c) S 7 42 42 0 -1 4194560 1 0 0 0 11 22 1 2 20 0 3 0 1234 99 5 1\n";
        let process = parse_stat(text).unwrap();
        assert_eq!((process.pid, process.parent, process.group), (42, 7, 42));
        assert_eq!((process.user_ticks, process.system_ticks), (12, 24));
        assert_eq!(
            (process.threads, process.resident_pages, process.zombie),
            (3, 5, false)
        );
        assert!(parse_stat("").is_none());
        assert!(parse_stat("1 (x) S 1").is_none());
    }

    #[test]
    fn who_does_nothing_about_a_signal() {
        let status = |pids: &str, ignored: &str, caught: &str| {
            format!("Name:\tx\nNSpid:\t{pids}\nSigIgn:\t{ignored}\nSigCgt:\t{caught}\n")
        };
        let (none, term) = ("0000000000000000", "0000000000004000");
        for (text, expected) in [
            (status("77\t1", none, none), true),
            (status("77\t1", term, none), false),
            (status("77\t1", none, term), false),
            (status("77\t2", none, none), false),
            (status("1", none, none), false),
            (String::new(), false),
        ] {
            assert_eq!(has_no_default(&text, 15), expected, "{text}");
        }
    }

    #[test]
    fn a_folder_in_an_environment() {
        for (text, is_named) in [
            (&b"A=1\0B=/w/c1\0C=2"[..], true),
            (b"B=/w/c1", true),
            (b"PATH=/w/c1:/bin", true),
            (b"B=/w/c1/containers/n1\0", true),
            (b"B=/w/c10\0", false),
            (b"B=/w/c10\0C=/w/c1", true),
            (b"", false),
        ] {
            assert_eq!(names(text, b"/w/c1"), is_named, "{text:?}");
        }
        assert!(!names(b"A=1", b""));
    }

    #[test]
    fn this_process_is_found() {
        let me = std::process::id();
        let all = processes();
        assert_eq!(all[&me].pid, me);
        assert!(
            descendants(&all, all[&me].parent)
                .iter()
                .any(|process| process.pid == me)
        );
        assert!(
            !descendants(&all, me)
                .iter()
                .any(|process| process.pid == me)
        );
    }

    #[test]
    fn descendants_of_descendants() {
        let process = |pid, parent| Process {
            pid,
            parent,
            group: pid,
            session: pid,
            threads: 1,
            user_ticks: 0,
            system_ticks: 0,
            resident_pages: 0,
            zombie: false,
        };
        let all: BTreeMap<u32, Process> = [(1, 0), (2, 1), (3, 2), (4, 3), (5, 1), (6, 7), (7, 6)]
            .map(|(pid, parent)| (pid, process(pid, parent)))
            .into();
        let mut below: Vec<u32> = descendants(&all, 2).iter().map(|found| found.pid).collect();
        below.sort_unstable();
        assert_eq!(below, [3, 4]);
        assert_eq!(descendants(&all, 6).len(), 2);
    }
}
