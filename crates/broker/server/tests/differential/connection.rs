//! A single broker connection with typed requests and responses. Every read has a deadline, and nothing is retried.

use protocol::ApiKey;
use protocol::frame::{decode_response_header, encode_request};
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::wire::{Decode, Encode, Reader, Request};
use socket2::{Domain, Socket, Type};
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

/// Response timeout. Generous because the machine may be busy; a later response is treated as missing.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The outcome of a request.
#[derive(Debug)]
pub(crate) enum RequestOutcome {
    /// A response frame without its size prefix.
    Frame(Vec<u8>),
    /// No response arrived in time.
    TimedOut,
    /// The broker closed the connection.
    Closed,
    /// This version cannot encode the request.
    Unencodable,
}

/// A connection that is reopened after the broker closes it.
pub(crate) struct ReconnectingConnection {
    address: String,
    /// The local address to connect from.
    host: Option<IpAddr>,
    open: Option<TcpStream>,
    correlation_id: i32,
}

impl ReconnectingConnection {
    pub(crate) fn new(address: &str) -> Self {
        Self {
            address: address.to_owned(),
            host: None,
            open: None,
            correlation_id: 0,
        }
    }

    /// Connects from a different local address, to appear as another client.
    pub(crate) fn with_source_host(address: &str, host: &str) -> Self {
        Self {
            host: Some(host.parse().expect("the host should be an IP address")),
            ..Self::new(address)
        }
    }

    fn stream(&mut self) -> &mut TcpStream {
        self.open.get_or_insert_with(|| {
            let stream = match self.host {
                Some(host) => connect_from(host, &self.address),
                None => TcpStream::connect(&self.address),
            };
            let stream = stream.expect("the broker should accept connections");
            stream
                .set_read_timeout(Some(RESPONSE_TIMEOUT))
                .expect("the read timeout should be set");
            stream.set_nodelay(true).expect("TCP_NODELAY should be set");
            stream
        })
    }

    /// Sends a request and waits for its response.
    pub(crate) fn send_and_receive<R: Request + Encode>(
        &mut self,
        version: i16,
        request: &R,
    ) -> RequestOutcome {
        if !self.send(version, request) {
            return RequestOutcome::Unencodable;
        }
        let outcome = self.receive();
        if let RequestOutcome::Frame(frame) = &outcome {
            assert_eq!(
                frame.first_chunk(),
                Some(&self.correlation_id.to_be_bytes()),
                "{} v{version}: wrong correlation ID in the response",
                R::NAME
            );
        }
        outcome
    }

    /// Returns whether a request on this connection gets a response.
    pub(crate) fn is_responsive(&mut self) -> bool {
        matches!(
            self.send_and_receive(0, &ApiVersionsRequest::default()),
            RequestOutcome::Frame(_)
        )
    }

    /// Sends a request. Returns false if this version cannot encode it.
    pub(crate) fn send<R: Request + Encode>(&mut self, version: i16, request: &R) -> bool {
        self.correlation_id += 1;
        let frame = encode_request(
            R::KEY,
            version,
            self.correlation_id,
            Some("differential"),
            request,
        );
        frame.map(|frame| self.send_frame(&frame)).is_ok()
    }

    /// Sends raw bytes.
    pub(crate) fn send_frame(&mut self, frame: &[u8]) {
        // The broker may close the connection during the write; the next read reports that.
        drop(self.stream().write_all(frame));
    }

    /// Reads the next frame.
    pub(crate) fn receive(&mut self) -> RequestOutcome {
        let mut size = [0; 4];
        let stream = self.stream();
        let read = stream.read_exact(&mut size).and_then(|()| {
            let mut frame = vec![0; u32::from_be_bytes(size) as usize];
            stream.read_exact(&mut frame).map(|()| frame)
        });
        match read {
            Ok(frame) => RequestOutcome::Frame(frame),
            Err(error)
                if matches!(
                    error.kind(),
                    std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut
                ) =>
            {
                self.open = None;
                RequestOutcome::TimedOut
            }
            Err(_) => {
                self.open = None;
                RequestOutcome::Closed
            }
        }
    }
}

fn connect_from(host: IpAddr, address: &str) -> std::io::Result<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::new(host, 0).into())?;
    socket.connect(
        &address
            .parse::<SocketAddr>()
            .expect("the host should be an IP address")
            .into(),
    )?;
    Ok(socket.into())
}

/// Builds a request frame with an arbitrary body.
pub(crate) fn build_request_frame(key: ApiKey, version: i16, body: &[u8]) -> Vec<u8> {
    let mut request = key.code().to_be_bytes().to_vec();
    request.extend(version.to_be_bytes());
    request.extend(0_i32.to_be_bytes());
    // Null client ID.
    request.extend((-1_i16).to_be_bytes());
    if key.request_header_version(version) >= 2 {
        request.push(0);
    }
    request.extend(body);
    let size = u32::try_from(request.len()).expect("small");
    [&size.to_be_bytes()[..], &request].concat()
}

/// Decodes the body of a response frame.
pub(crate) fn decode_response_body<'f, R: Request>(
    version: i16,
    frame: &'f [u8],
) -> R::Response<'f> {
    let mut reader = Reader::new(frame);
    decode_response_header(&mut reader, R::KEY, version)
        .expect("the response header should decode");
    let response = R::Response::decode(&mut reader, version)
        .expect("the response should decode in this version");
    assert!(
        reader.remaining() == 0,
        "{} v{version} has trailing bytes",
        R::NAME
    );
    response
}
