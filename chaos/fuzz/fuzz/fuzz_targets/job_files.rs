//! `caprock_fuzz`'s target `job_files`, driven by libFuzzer.

#![no_main]
libfuzzer_sys::fuzz_target!(|input: &[u8]| caprock_fuzz::job_files::run(input));
