//! Fuzzes the calls of all four APIs as JSON and protobuf. Any message that is decoded must
//! round-trip in both encodings.

use std::fmt::Debug;

use caprock_proto::mesos::v1::{agent, executor, master, scheduler};
use caprock_proto::{MediaType, MesosMessage, decode, encode};

/// Decodes the input as a JSON call of each API.
pub fn json(input: &[u8]) {
    each(MediaType::Json, input);
}

/// Decodes the input as a protobuf call of each API.
pub fn protobuf(input: &[u8]) {
    each(MediaType::Protobuf, input);
}

fn each(media: MediaType, input: &[u8]) {
    check::<scheduler::Call>(media, input);
    check::<executor::Call>(media, input);
    check::<master::Call>(media, input);
    check::<agent::Call>(media, input);
}

fn check<T: MesosMessage>(media: MediaType, input: &[u8]) {
    let message = match decode::<T>(media, input.to_vec()) {
        Ok(message) => message,
        Err(bad) => {
            assert!(bad.to_string().starts_with("Failed to "), "{bad}");
            return;
        }
    };
    let mut bytes = Vec::new();
    encode(MediaType::Protobuf, &message, &mut bytes);
    let again = decode::<T>(MediaType::Protobuf, bytes);
    // Compare debug output, because NaN is not equal to itself.
    assert_eq!(debug(&again), debug(&Ok::<_, ()>(message.clone())));

    // JSON cannot represent unnamed enum values or NaN. They are omitted or rejected, and the
    // result must be stable after one round trip.
    let once = message.to_json();
    if let Ok(read) = T::from_json(once.as_bytes()) {
        let twice = read.to_json();
        let thrice = T::from_json(twice.as_bytes()).map(|read| read.to_json());
        assert_eq!(thrice.as_deref(), Ok(twice.as_str()));
        if media == MediaType::Json {
            assert_eq!(once, twice);
        }
    }
}

fn debug(value: &impl Debug) -> String {
    format!("{value:?}")
}

const SCHEDULER: &str = include_str!("../../../proto/tests/data/scheduler_call.json");
const EXECUTOR: &str = include_str!("../../../proto/tests/data/executor_call.json");
const MASTER: &str = include_str!("../../../proto/tests/data/master_call.json");
const AGENT: &str = include_str!("../../../proto/tests/data/agent_call.json");

fn list<T: MesosMessage>(text: &str) -> Vec<T> {
    T::list_from_json(text.as_bytes()).expect("the examples are tested by caprock-proto")
}

/// Returns scheduler calls that pass stateless validation.
pub fn scheduler_calls() -> Vec<scheduler::Call> {
    list(SCHEDULER)
}

/// Returns example executor calls.
pub fn executor_calls() -> Vec<executor::Call> {
    list(EXECUTOR)
}

/// Returns example operator calls to a master.
pub fn master_calls() -> Vec<master::Call> {
    list(MASTER)
}

fn seeds(media: MediaType) -> Vec<Vec<u8>> {
    fn all<T: MesosMessage>(media: MediaType, list: &[T]) -> Vec<Vec<u8>> {
        let one = |message: &T| {
            let mut bytes = Vec::new();
            encode(media, message, &mut bytes);
            bytes
        };
        list.iter().map(one).collect()
    }
    let mut seeds = all(media, &scheduler_calls());
    seeds.extend(all(media, &executor_calls()));
    seeds.extend(all(media, &master_calls()));
    seeds.extend(all(media, &list::<agent::Call>(AGENT)));
    seeds
}

/// Returns every example as JSON.
pub fn json_seeds() -> Vec<Vec<u8>> {
    seeds(MediaType::Json)
}

/// Returns every example as protobuf.
pub fn protobuf_seeds() -> Vec<Vec<u8>> {
    seeds(MediaType::Protobuf)
}
