//! The rules of the store, which keeps workspaces and results.
