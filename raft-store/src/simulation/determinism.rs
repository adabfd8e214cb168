//! Tells whether this thread belongs to a simulation, and supplies its random numbers if it does.

use std::cell::Cell;
use std::time::Duration;

use caprock_model::SplitMix64;

thread_local! {
    static RANDOM: Cell<Option<SplitMix64>> = const { Cell::new(None) };
}

/// Puts this thread into simulation mode: the seed determines every random choice of its members,
/// and they do their disk work on this thread.
#[cfg(any(test, feature = "simulation"))]
pub fn enter(seed: u64) {
    RANDOM.set(Some(SplitMix64::new(seed)));
}

pub(crate) fn is_simulated() -> bool {
    // Without the feature this is a constant, and the compiler removes the simulated branches.
    cfg!(any(test, feature = "simulation")) && RANDOM.get().is_some()
}

/// Returns the next random number of a simulated thread.
pub(crate) fn random() -> Option<u64> {
    let mut stream = RANDOM.get().filter(|_| is_simulated())?;
    let number = stream.next_u64();
    RANDOM.set(Some(stream));
    Some(number)
}

/// Returns the simulated duration of disk work that a real member does on another thread.
pub(crate) fn work_time() -> Option<Duration> {
    random().map(|number| Duration::from_micros(number % 20_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_simulated_thread_is_deterministic() {
        let run = || {
            std::thread::spawn(|| {
                assert_eq!(random(), None);
                enter(7);
                [random(), random(), random()]
            })
            .join()
            .unwrap()
        };
        let first = run();
        assert_eq!(first, run());
        assert_ne!(first[0], first[1]);
        assert!(!is_simulated());
    }
}
