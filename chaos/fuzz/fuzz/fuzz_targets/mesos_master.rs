//! `caprock_fuzz`'s target `mesos_master`, driven by libFuzzer.

#![no_main]
libfuzzer_sys::fuzz_target!(|input: &[u8]| caprock_fuzz::mesos_master::run(input));
