//! Packs a directory into a tree of chunks, and unpacks it.
//!
//! ```text
//!   directory ── Selection ── pack ──┐                    ┌── unpack ──► directory
//!                                    ├─► tar ── Chunker ──┤
//!   foreign tar ───── normalize ─────┘                    └── download ──► tar for a user
//! ```
//!
//! A tree is a tar stream of directories, files and symbolic links, sorted by path, without times
//! or owners. The same content therefore always has the same chunks (`caprock_model::tree`). The
//! [`times`] follow that stream.
//!
//! Everything here blocks. Archives and sandboxes are untrusted: every file is reached through
//! directory handles, one component at a time, so that no link can redirect an access. An error
//! that the content causes has the kind [`std::io::ErrorKind::InvalidData`]. An error of the
//! caller's reader or writer is returned unchanged.

pub mod changes;
mod chunker;
pub mod download;
mod entry;
mod git;
mod links;
mod normalize;
mod pack;
mod patterns;
mod reader;
mod root;
mod rules;
pub mod sandbox;
mod selection;
mod sizes;
mod slicer;
pub mod times;
mod unpack;
mod workspace;

pub use chunker::{Chunker, Cut, chunks, digest, result_chunks};
pub use normalize::normalize;
pub use pack::{cut, pack};
pub use selection::{Selection, Surroundings};
pub use sizes::size_text;
pub use slicer::read_again;
pub use unpack::{Unpacked, unpack_new};
pub use workspace::Checkout;
