//! Sends messages to the address in `NOTIFY_SOCKET`, in every form that sd_notify(3) defines.

use socket2::{Domain, SockAddr, Socket, Type};
use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// A service manager that does not accept a message must not block the admin thread for longer than this.
const SEND_MAX: Duration = Duration::from_secs(1);
/// Each vsock scheme with its socket types. Not every hypervisor supports datagrams, so `vsock` has a fallback.
const VSOCK_SCHEMES: [(&str, &[Type]); 4] = [
    ("vsock", &[Type::DGRAM, Type::SEQPACKET]),
    ("vsock-dgram", &[Type::DGRAM]),
    ("vsock-seqpacket", &[Type::SEQPACKET]),
    ("vsock-stream", &[Type::STREAM]),
];
/// The context id or port that stands for any address. It cannot be a destination.
const VSOCK_ANY: u32 = u32::MAX;

pub(super) struct NotifySocket {
    domain: Domain,
    address: SockAddr,
    /// The socket types to try, in order.
    types: &'static [Type],
}

impl NotifySocket {
    pub(super) fn parse(value: &OsStr) -> io::Result<NotifySocket> {
        let unix = |path: &OsStr| {
            Ok(NotifySocket { domain: Domain::UNIX, address: SockAddr::unix(path)?, types: &[Type::DGRAM] })
        };
        if let Some(name) = value.as_bytes().strip_prefix(b"@") {
            return unix(OsStr::from_bytes(&[b"\0", name].concat()));
        }
        let Some((scheme, address)) =
            value.to_str().filter(|text| text.starts_with("vsock")).and_then(|text| text.split_once(':'))
        else {
            return unix(value);
        };
        let number = |text: &str| text.parse().ok().filter(|number| *number != VSOCK_ANY);
        let endpoint = address.split_once(':').and_then(|(cid, port)| number(cid).zip(number(port)));
        let types = VSOCK_SCHEMES.iter().find(|(name, _)| *name == scheme).map(|(_, types)| *types);
        let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "expected an address such as vsock:CID:PORT");
        let ((cid, port), types) = endpoint.zip(types).ok_or_else(invalid)?;
        Ok(NotifySocket { domain: Domain::VSOCK, address: SockAddr::vsock(cid, port), types })
    }

    /// Sends one message on a new socket. On a stream socket, closing the connection marks the end of the message.
    pub(super) fn send(&self, message: &str) -> io::Result<()> {
        let mut connected = Err(io::ErrorKind::Unsupported.into());
        for socket_type in self.types {
            connected = connected.or_else(|_| self.connect(*socket_type));
        }
        connected?.write_all(message.as_bytes())
    }

    fn connect(&self, socket_type: Type) -> io::Result<Socket> {
        let socket = Socket::new(self.domain, socket_type, None)?;
        socket.set_write_timeout(Some(SEND_MAX))?;
        socket.connect_timeout(&self.address, SEND_MAX)?;
        Ok(socket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    #[test]
    fn a_message_reaches_a_path_and_an_abstract_name() {
        let home = tempfile::tempdir().expect("a directory");
        let path = home.path().join("notify").to_string_lossy().into_owned();
        let addresses = [(SocketAddr::from_pathname(&path), ""), (SocketAddr::from_abstract_name(&path), "@")];
        for (address, prefix) in addresses {
            let manager = UnixDatagram::bind_addr(&address.expect("a short name")).expect("a socket");
            NotifySocket::parse(format!("{prefix}{path}").as_ref()).expect("valid").send("READY=1\n").expect("sent");
            let mut message = [0; 16];
            let bytes = manager.recv(&mut message).expect("a message");
            assert_eq!(&message[..bytes], b"READY=1\n");
        }
    }

    /// Few kernels have a loopback transport for vsock, so Unix sockets of the same types stand in for it.
    #[test]
    fn a_message_reaches_a_listener_of_every_socket_type_that_vsock_uses() {
        let home = tempfile::tempdir().expect("a directory");
        for (scheme, listener_type) in
            [("vsock", Type::SEQPACKET), ("vsock-seqpacket", Type::SEQPACKET), ("vsock-stream", Type::STREAM)]
        {
            let address = SockAddr::unix(home.path().join(scheme)).expect("a short path");
            let manager = Socket::new(Domain::UNIX, listener_type, None).expect("a socket");
            manager.bind(&address).and_then(|()| manager.listen(1)).expect("a free path");
            let types = NotifySocket::parse(format!("{scheme}:2:1234").as_ref()).expect(scheme).types;
            NotifySocket { domain: Domain::UNIX, address, types }.send("READY=1\n").expect(scheme);
            assert_eq!(io::read_to_string(manager.accept().expect(scheme).0).expect(scheme), "READY=1\n");
        }
    }

    #[test]
    fn every_vsock_form_is_parsed() {
        for (value, types) in [
            ("vsock:2:1234", &[Type::DGRAM, Type::SEQPACKET][..]),
            ("vsock-dgram:2:1234", &[Type::DGRAM]),
            ("vsock-seqpacket:2:1234", &[Type::SEQPACKET]),
            ("vsock-stream:2:1234", &[Type::STREAM]),
        ] {
            let socket = NotifySocket::parse(value.as_ref()).expect(value);
            assert_eq!((socket.address.as_vsock_address(), socket.types), (Some((2, 1234)), types));
        }
        for value in ["vsock:2", "vsock::1234", "vsock:2:x", "vsock:4294967295:1", "vsock-raw:2:1234"] {
            assert!(NotifySocket::parse(value.as_ref()).is_err(), "{value}");
        }
    }
}
