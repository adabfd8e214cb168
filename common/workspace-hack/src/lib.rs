//! This crate has no code. Its Cargo.toml unifies the features of shared dependencies.
