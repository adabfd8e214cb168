//! Packs a directory into a tree of chunks, and unpacks it.
