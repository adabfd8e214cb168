//! Runs each fuzz target on its seeds and on random mutations of them, without coverage guidance,
//! in every test run. CAPROCK_FUZZ_CASES sets the number of cases.

use caprock_fuzz::{TARGETS, Target};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, TestRunner};

/// One change of an input.
#[derive(Clone, Debug)]
enum Mutation {
    Flip(Index, u8),
    Set(Index, u8),
    Insert(Index, Vec<u8>),
    Remove(Index, usize),
    /// A piece of another seed, which is inserted or overwrites bytes.
    Splice {
        seed: Index,
        from: Index,
        length: usize,
        at: Index,
        over: bool,
    },
    Cut(Index),
}

fn mutation() -> impl Strategy<Value = Mutation> {
    let index = any::<Index>;
    let telling = prop::sample::select(vec![0, 1, 0x7f, 0x80, 0xff, b'{', b'"', b'[', b'-', b'9']);
    prop_oneof![
        3 => (index(), 0..8_u8).prop_map(|(at, bit)| Mutation::Flip(at, 1 << bit)),
        3 => (index(), telling).prop_map(|(at, byte)| Mutation::Set(at, byte)),
        1 => (index(), prop::collection::vec(any::<u8>(), 1..9))
            .prop_map(|(at, bytes)| Mutation::Insert(at, bytes)),
        1 => (index(), 1..9_usize).prop_map(|(at, length)| Mutation::Remove(at, length)),
        3 => (index(), index(), 1..400_usize, index(), any::<bool>()).prop_map(
            |(seed, from, length, at, over)| Mutation::Splice { seed, from, length, at, over }
        ),
        1 => index().prop_map(Mutation::Cut),
    ]
}

fn mutate(input: &mut Vec<u8>, seeds: &[Vec<u8>], mutation: &Mutation) {
    // Allow one position past the end, so that bytes can also be appended.
    let place = |index: &Index, input: &Vec<u8>| index.index(input.len() + 1);
    match mutation {
        Mutation::Flip(at, mask) => {
            let at = place(at, input);
            input.get_mut(at).into_iter().for_each(|byte| *byte ^= mask);
        }
        Mutation::Set(at, value) => {
            let at = place(at, input);
            input
                .get_mut(at)
                .into_iter()
                .for_each(|byte| *byte = *value);
        }
        Mutation::Insert(at, bytes) => {
            let at = place(at, input);
            input.splice(at..at, bytes.iter().copied());
        }
        Mutation::Remove(at, length) => {
            let at = place(at, input);
            input.drain(at..(at + length).min(input.len()));
        }
        Mutation::Splice {
            seed,
            from,
            length,
            at,
            over,
        } => {
            let other = seed.get(seeds);
            let from = from.index(other.len() + 1);
            let taken = &other[from..(from + length).min(other.len())];
            let at = place(at, input);
            let end = if *over { at + taken.len() } else { at };
            input.splice(at..end.min(input.len()), taken.iter().copied());
        }
        Mutation::Cut(at) => input.truncate(at.index(input.len() + 1)),
    }
}

fn hammer(target: &Target) {
    let seeds = (target.seeds)();
    assert!(!seeds.is_empty(), "{} has no seeds", target.name);
    for seed in &seeds {
        (target.run)(seed);
    }
    let cases = std::env::var("CAPROCK_FUZZ_CASES");
    let cases = cases.map_or(400, |text| {
        text.parse().expect("CAPROCK_FUZZ_CASES: a number")
    });
    let config = Config {
        cases,
        source_file: Some(file!()),
        ..Config::default()
    };
    let input = (any::<Index>(), prop::collection::vec(mutation(), 1..6));
    let outcome = TestRunner::new(config).run(&input, |(seed, mutations)| {
        let mut input = seed.get(&seeds).clone();
        for mutation in &mutations {
            mutate(&mut input, &seeds, mutation);
        }
        (target.run)(&input);
        Ok(())
    });
    if let Err(error) = outcome {
        panic!("{}: {error}", target.name);
    }
}

fn target(name: &str) -> &'static Target {
    let found = TARGETS.iter().find(|target| target.name == name);
    found.expect("the target exists")
}

macro_rules! hammered {
    ($($name:ident),*) => {
        $(#[test]
        fn $name() {
            hammer(target(stringify!($name)));
        })*

        /// A target that is not named here would never run.
        #[test]
        fn every_target_is_tested() {
            let named = [$(stringify!($name)),*];
            let all: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
            assert_eq!(named.as_slice(), all.as_slice());
        }
    };
}

hammered!(
    recordio,
    json_calls,
    protobuf_calls,
    texts,
    entries,
    snapshots,
    leader,
    agent,
    zookeeper,
    libprocess,
    mesos_agent,
    mesos_master,
    job_files,
    sbatch
);
