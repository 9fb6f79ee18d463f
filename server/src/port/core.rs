//! Serves connections on a core's own thread, so that requests for its groups never leave it.

use super::Port;
use futures_lite::{AsyncRead as _, AsyncReadExt, AsyncWrite as _, FutureExt};
use futures_timer::Delay;
use raftyard_node::glommio::{self, net::TcpStream};
use socket2::Socket;
use std::cell::RefCell;
use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc::Receiver;

/// After this many consecutive writes have found the socket's buffer full, each further write is delayed. Once a client
/// has closed its side, io_uring completes every wait on its socket immediately, and the core would spin.
const BLOCKED_WRITES_MAX: usize = 64;
const BLOCKED_PAUSE: Duration = Duration::from_millis(10);

/// Accepts and serves connections until the channel is closed, and then closes them.
pub(super) async fn serve(port: Arc<Port>, mut attached: Receiver<Infallible>) {
    let open = Rc::new(RefCell::new(HashMap::new()));
    loop {
        let detached = async { attached.recv().await.and(None) };
        let Some((socket, permit)) = detached.or(async { Some(port.accept(readable).await) }).await else { break };
        let (id, client, others) = (permit.client.id, Arc::clone(&permit.client), Rc::clone(&open));
        let stream = Stream { socket: Socket::from(socket).into(), blocked_writes: 0, pause: None };
        let served = Box::pin(Arc::clone(&port).serve(stream, permit));
        let task = glommio::spawn_local(async move {
            // A new task runs immediately, and must not finish before it has been registered.
            futures_lite::future::yield_now().await;
            // Otherwise, a panic would stop the core.
            drop(AssertUnwindSafe(served).catch_unwind().await);
            others.borrow_mut().remove(&id);
        });
        open.borrow_mut().insert(id, (client, task.detach()));
        futures_lite::future::yield_now().await;
    }
    for (client, task) in open.take().into_values() {
        client.kill();
        task.await;
    }
}

/// A glommio listener would accept a client and then lose it if the wait is cancelled. Wrapping the listener in a
/// stream only waits until it is readable. The read itself then fails.
async fn readable(listener: Socket) -> io::Result<()> {
    drop(TcpStream::from(listener).read(&mut [0]).await);
    Ok(())
}

/// Adapts a glommio socket to tokio's I/O traits, which TLS and the connection use.
struct Stream {
    socket: TcpStream,
    blocked_writes: usize,
    pause: Option<Delay>,
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, into.initialize_unfilled()).map_ok(|bytes| into.advance(bytes))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.poll(context));
        }
        let written = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.blocked_writes = if written.is_pending() { self.blocked_writes + 1 } else { 0 };
        self.pause = (self.blocked_writes >= BLOCKED_WRITES_MAX).then(|| Delay::new(BLOCKED_PAUSE));
        written
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_close(context)
    }
}
