//! Serves a port on the shared client thread. This is used for the node's port, and for the port of a core that is not
//! running or does not use io_uring.

use super::Port;
use futures_lite::FutureExt;
use rustix::io::Errno;
use rustix::net::{SendFlags, send};
use socket2::Socket;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

pub(super) async fn serve(port: Arc<Port>) {
    let mut on_core = port.on_core.subscribe();
    loop {
        let core = on_core.borrow_and_update().clone();
        let served = async {
            if let Some(core) = core {
                // The core's task may exit early, or never start.
                core.closed().await;
            }
            loop {
                let (socket, permit) = port.accept(readable).await;
                if let Ok(socket) = TcpStream::from_std(socket) {
                    tokio::spawn(Arc::clone(&port).serve(Stream(socket), permit));
                }
                tokio::task::coop::consume_budget().await;
            }
        };
        on_core.changed().or(served).await.expect("the port has the sender");
    }
}

async fn readable(listener: Socket) -> io::Result<()> {
    TcpStream::from_std(listener.into())?.readable().await
}

/// A tokio socket that writes whenever the send buffer has any free space.
///
/// The kernel reports a socket as writable only when a third of its buffer is free, which can be more than a megabyte.
/// Until then, a slow reader would look like a stalled client.
struct Stream(TcpStream);

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match send(&self.0, bytes, SendFlags::NOSIGNAL) {
            Err(Errno::AGAIN) => Pin::new(&mut self.0).poll_write(context, bytes),
            sent => Poll::Ready(Ok(sent?)),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
