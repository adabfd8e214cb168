//! `caprock_fuzz`'s target `mesos_agent`, driven by libFuzzer.

#![no_main]
libfuzzer_sys::fuzz_target!(|input: &[u8]| caprock_fuzz::mesos_agent::run(input));
