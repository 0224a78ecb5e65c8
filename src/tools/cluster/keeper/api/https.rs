//! An HTTPS client that trusts the CAs of one file. The TLS providers of `ureq` accept only root CAs, but a service account may have
//! only an intermediate one.

use crate::tls::https::connect_to_host;
use std::fmt;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::time::Duration;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, TcpConnector, Transport, TransportAdapter,
};
use ureq::{Agent, Error};

/// Returns a client that reads `ca_file` for each connection, because the kubelet replaces it when the CA changes.
pub fn agent(ca_file: PathBuf, timeout: Duration) -> Agent {
    let config = Agent::config_builder().proxy(None).max_redirects(0).http_status_as_error(false);
    let connector = ().chain(TcpConnector::default()).chain(TlsConnector { ca_file });
    Agent::with_parts(config.timeout_global(Some(timeout)).build(), connector, DefaultResolver::default())
}

#[derive(Debug)]
struct TlsConnector {
    ca_file: PathBuf,
}

impl<Tcp: Transport> Connector<Tcp> for TlsConnector {
    type Out = Box<dyn Transport>;

    fn connect(&self, details: &ConnectionDetails, tcp: Option<Tcp>) -> Result<Option<Self::Out>, Error> {
        let mut socket = TransportAdapter::new(tcp.ok_or(Error::ConnectionFailed)?, details.current_time.clone());
        socket.set_timeout(details.timeout);
        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        Ok(Some(Box::new(TlsTransport {
            stream: connect_to_host(host, &self.ca_file, socket)?,
            socket: |stream| stream.get_mut(),
            buffers: LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size()),
        })))
    }
}

struct TlsTransport<Stream, Tcp: Transport> {
    stream: Stream,
    /// Returns the connection under the stream, whose type only `tls` can name.
    socket: fn(&mut Stream) -> &mut TransportAdapter<Tcp>,
    buffers: LazyBuffers,
}

impl<Stream: Read + Write + Send + Sync + 'static, Tcp: Transport> Transport for TlsTransport<Stream, Tcp> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        (self.socket)(&mut self.stream).set_timeout(timeout);
        Ok(self.stream.write_all(&self.buffers.output()[..amount])?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        (self.socket)(&mut self.stream).set_timeout(timeout);
        let amount = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        (self.socket)(&mut self.stream).get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

impl<Stream, Tcp: Transport> fmt::Debug for TlsTransport<Stream, Tcp> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("TlsTransport")
    }
}
