//! Sends arbitrary bytes as gRPC messages, including bytes that no generated client would send. The few valid messages are
//! encoded by hand from the documentation, independently of the code under test.

use bytes::{Buf, BufMut, Bytes};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Raw;
    type Decoder = Raw;

    fn encoder(&mut self) -> Raw {
        Raw
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Calls a method and returns the response bytes or the error code.
pub(crate) fn call(address: &str, path: &'static str, message: impl Into<Bytes>) -> Result<Bytes, Code> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let message = message.into();
    runtime.block_on(async {
        let channel = Endpoint::from_shared(format!("http://{address}")).expect("an address").connect().await;
        let mut client = tonic::client::Grpc::new(channel.expect("the server is listening"));
        client.ready().await.expect("the server is running");
        let result = client.unary(tonic::Request::new(message), PathAndQuery::from_static(path), Raw).await;
        result.map(tonic::Response::into_inner).map_err(|status| status.code())
    })
}

/// Encodes a varint field.
pub(crate) fn number(field: u8, value: i64) -> Vec<u8> {
    let mut bytes = vec![field << 3];
    let mut rest = value as u64;
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    bytes
}

/// Encodes a string or bytes field.
pub(crate) fn text(field: u8, value: &[u8]) -> Vec<u8> {
    let length = number(0, value.len() as i64);
    [&[field << 3 | 2], &length[1..], value].concat()
}

/// Decodes the term and the boolean, which are the first two fields of a response.
pub(crate) fn term_and_flag(result: &[u8]) -> (u8, bool) {
    let (term, rest) = if result.first() == Some(&0x08) { (result[1], &result[2..]) } else { (0, result) };
    (term, rest.starts_with(&[0x10, 1]))
}
