//! The gRPC codec, which has small initial buffers. Each master keeps two buffers per agent,
//! whose messages are mostly a few bytes.

use std::marker::PhantomData;

use bytes::Buf;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::Protobuf;

/// The initial buffer size, an eighth of the default. Buffers grow as needed.
const BUFFER_BYTES: usize = 1024;
/// Queued messages are sent together up to this size, which is the default.
const CHUNK_BYTES: usize = 32 * 1024;

#[derive(Debug, Default)]
pub(crate) struct SmallBuffers<Sent, Received>(PhantomData<(Sent, Received)>);

impl<Sent, Received> Codec for SmallBuffers<Sent, Received>
where
    Sent: GrpcMessage + Send + 'static,
    Received: Protobuf + Send + 'static,
{
    type Encode = Sent;
    type Decode = Received;
    type Encoder = Coder<Sent>;
    type Decoder = Coder<Received>;

    fn encoder(&mut self) -> Self::Encoder {
        Coder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        Coder(PhantomData)
    }
}

/// Encodes or decodes messages of one type.
#[derive(Debug)]
pub(crate) struct Coder<M>(PhantomData<M>);

impl<M: GrpcMessage> Encoder for Coder<M> {
    type Item = M;
    type Error = Status;

    fn encode(&mut self, message: M, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.write_grpc(out);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, CHUNK_BYTES)
    }
}

impl<M: Protobuf> Decoder for Coder<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        // This splits the buffer, and copies nothing.
        let bytes = input.copy_to_bytes(input.remaining());
        let message = M::from_protobuf(&bytes).map(Some);
        message.map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, CHUNK_BYTES)
    }
}

/// Like [`Protobuf::write_protobuf`], but writes directly into the buffer of a stream.
pub(crate) trait GrpcMessage {
    fn write_grpc(&self, out: &mut EncodeBuf<'_>);
}

macro_rules! implement {
    ($($message:ty,)*) => {$(
        impl GrpcMessage for $message {
            #[inline(never)]
            fn write_grpc(&self, out: &mut EncodeBuf<'_>) {
                prost::Message::encode_raw(self, out);
            }
        }
    )*};
}

include!(concat!(env!("OUT_DIR"), "/grpc.rs"));
