//! Serves connections on a core's own thread, so that requests for its groups never leave it.

use super::{Accepted, Port};
use futures_lite::{AsyncRead as _, AsyncWrite as _, FutureExt};
use raftyard::glommio::{self, net::TcpStream};
use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc::UnboundedReceiver;

/// Serves connections until the channel is closed, and then ends them.
pub(super) async fn serve(port: Arc<Port>, mut accepted: UnboundedReceiver<Accepted>) {
    let open = Rc::new(RefCell::new(HashMap::new()));
    while let Some((socket, permit)) = accepted.recv().await {
        let (id, client, others) = (permit.client.id, Arc::clone(&permit.client), Rc::clone(&open));
        let served = Box::pin(Arc::clone(&port).serve(Stream(socket2::Socket::from(socket).into()), permit));
        let task = glommio::spawn_local(async move {
            // A new task runs at once, and must not end before it is listed.
            futures_lite::future::yield_now().await;
            // A panic would end the core otherwise.
            drop(AssertUnwindSafe(served).catch_unwind().await);
            others.borrow_mut().remove(&id);
        });
        open.borrow_mut().insert(id, (client, task.detach()));
    }
    for (client, task) in open.take().into_values() {
        client.kill();
        task.await;
    }
}

/// A socket of glommio with the traits of tokio, which TLS and the connection use.
struct Stream(TcpStream);

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into.initialize_unfilled()).map_ok(|bytes| into.advance(bytes))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_close(context)
    }
}
