//! Lets the launchers of one fork server create their namespaces one after another.
//!
//! The kernel has one lock for all mounts, which a launcher takes a dozen times. When hundreds
//! start at once, each waits for all the others every time, and keeps a mount point such as `/proc`
//! locked against the whole machine. With turns, it waits once and holds nothing.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use rustix::net::{RecvFlags, SendFlags, recv, send};

/// After this time a launcher goes ahead, because the one whose turn it is may hang on a disk or
/// may have been killed.
const PATIENCE: Duration = Duration::from_secs(10);

/// A socket that holds one token while nobody has the turn. Unlike a file lock, it has a timeout.
#[derive(Debug)]
pub(super) struct Turns {
    sender: UnixDatagram,
    receiver: UnixDatagram,
}

impl Turns {
    pub fn new() -> io::Result<Self> {
        Self::with_patience(PATIENCE)
    }

    fn with_patience(patience: Duration) -> io::Result<Self> {
        let (sender, receiver) = UnixDatagram::pair()?;
        receiver.set_read_timeout(Some(patience))?;
        sender.send(&[0])?;
        Ok(Self { sender, receiver })
    }

    /// Waits for the turn, and does the work in it. Turns only save time, so the work is also done
    /// if a call on the socket fails.
    pub fn take<T>(&self, work: impl FnOnce() -> T) -> T {
        let _ = self.receiver.recv(&mut [0]);
        let outcome = work();
        // A launcher that went ahead has replaced the token, and must not leave a second one.
        let _ = recv(&self.receiver, &mut [0], RecvFlags::DONTWAIT);
        let _ = send(&self.sender, &[0], SendFlags::DONTWAIT);
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(turns: &Turns) -> usize {
        let next = || recv(&turns.receiver, &mut [0], RecvFlags::DONTWAIT).ok();
        std::iter::from_fn(next).count()
    }

    #[test]
    fn token_is_gone_during_a_turn_and_back_after_it() {
        let turns = Turns::new().unwrap();
        assert_eq!(turns.take(|| tokens(&turns)), 0);
        assert_eq!(tokens(&turns), 1);
    }

    #[test]
    fn turn_that_hangs_or_never_ends_stops_nobody_and_leaves_one_token() {
        let turns = Turns::with_patience(Duration::from_millis(10)).unwrap();
        assert_eq!(turns.take(|| turns.take(|| 7)), 7);
        assert_eq!(tokens(&turns), 1);
        // Counting has removed the token, as the death of a launcher would.
        assert_eq!(turns.take(|| 8), 8);
        assert_eq!(tokens(&turns), 1);
    }
}
