//! The store, which keeps the chunks of workspaces and results beside the log.
