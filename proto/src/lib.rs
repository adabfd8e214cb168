//! Caprock's wire types: the Mesos v1 API and Caprock's own protocols.
//!
//! This crate contains only messages and their encodings. It has no connections, HTTP status codes
//! or message semantics.
//!
//! ```text
//!   .proto files --(build.rs)--> structs and gRPC services   mesos::v1, caprock
//!                           \--> field tables                table
//!                           \--> JSON writers                json
//!
//!   body of a request                               body of an answer
//!        |                                                  ^
//!        v                                                  |
//!   body::decode -- JSON --> json::read --+           body::encode -- JSON --> json::write
//!        |                                v                 |
//!        +------ protobuf -------> message::decode          +------ protobuf --> prost
//!                                  (+ required)             |
//!                                                           v
//!                                                  recordio, for streams
//! ```
//!
//! Reading order: [`message`] (the trait for all messages), [`body`] and [`media`] (for HTTP
//! servers), [`json`], [`table`] and [`required`] (the implementation), [`footprint`],
//! [`protobuf`], [`recordio`], [`id`], [`call`].

pub mod body;
pub mod call;
mod codec;
pub mod footprint;
pub mod id;
pub mod json;
pub mod media;
pub mod message;
pub mod protobuf;
pub mod recordio;
pub mod required;
pub mod table;
mod text;

pub use body::{BadBody, decode, encode};
pub use json::JsonError;
pub use media::MediaType;
pub use message::{DecodeError, MesosMessage};
pub use protobuf::Protobuf;

mod generated {
    #![allow(warnings, clippy::all)]
    include!(concat!(env!("OUT_DIR"), "/proto.rs"));
}

mod writers {
    #![allow(warnings, clippy::all)]
    include!(concat!(env!("OUT_DIR"), "/writers.rs"));
}

pub use generated::{caprock, google, mesos};
