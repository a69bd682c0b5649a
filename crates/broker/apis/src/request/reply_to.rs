//! Holds the request header fields that are needed to encode a response: the API key, version and correlation ID.

use network::{FileRange, FileSplice, OutgoingResponse, ProtocolError, Reply};
use protocol::wire::{Response, Writer};
use protocol::{ApiKey, frame};

/// The request header fields that are needed to encode the response.
#[derive(Clone, Copy, Debug)]
pub struct ReplyTo {
    /// The API of the request.
    pub key: ApiKey,
    pub(crate) version: i16,
    pub(crate) correlation_id: i32,
}

impl ReplyTo {
    /// Encodes `response` as an immediate reply.
    pub fn reply_now(self, response: &impl Response) -> Reply {
        match self.encode(response, Vec::new()) {
            Ok(outgoing) => Reply::Ready(outgoing),
            Err(reason) => Reply::Close(reason.into()),
        }
    }

    /// Encodes `response`. If a record set in the response holds only a length, its bytes are sent directly from a
    /// file. `files` lists the file ranges for these record sets, in order.
    pub(crate) fn encode(
        self,
        response: &impl Response,
        files: Vec<FileRange>,
    ) -> Result<OutgoingResponse, ProtocolError> {
        let mut writer = Writer::default();
        frame::encode_response(
            self.correlation_id,
            self.key,
            self.version,
            response,
            &mut writer,
        )
        .map_err(|error| {
            let name = self.key.name();
            let version = self.version;
            format!("failed to encode the {name} v{version} response: {error}")
        })?;

        assert_eq!(
            writer.splices.len(),
            files.len(),
            "each record set that is sent from a file should have a file range"
        );
        let file_splices = writer.splices.iter().zip(files).map(|(splice, range)| {
            assert_eq!(
                splice.len, range.len,
                "each file range should have the same length as the record set that it provides"
            );
            FileSplice {
                insert_at: splice.offset,
                file: range.file,
                position: range.position,
                len: range.len,
            }
        });

        Ok(OutgoingResponse {
            files: file_splices.collect(),
            bytes: writer.buf,
            has_error: response.has_error(),
            is_inter_broker: false,
            throttle_time_offset: writer.throttle_time_offset,
            send_observer: None,
        })
    }
}
