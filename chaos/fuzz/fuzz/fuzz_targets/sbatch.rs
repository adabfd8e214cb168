//! `caprock_fuzz`'s target `sbatch`, driven by libFuzzer.

#![no_main]
libfuzzer_sys::fuzz_target!(|input: &[u8]| caprock_fuzz::sbatch::run(input));
