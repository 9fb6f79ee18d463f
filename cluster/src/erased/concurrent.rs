//! Runs several futures at a time in the caller's task.

use futures_util::future::{self, BoxFuture, FutureExt};
use futures_util::stream::{BoxStream, Stream, StreamExt};

/// Awaits all futures, and returns their outputs in the same order.
pub(crate) fn join_all<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item: Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    let mut boxed = Vec::new();
    for future in futures {
        boxed.push(future.boxed());
    }
    join_boxed(boxed)
}

fn join_boxed<'a, T: Send + 'a>(futures: Vec<BoxFuture<'a, T>>) -> BoxFuture<'a, Vec<T>> {
    Box::pin(async move {
        let mut outputs = Vec::new();
        outputs.resize_with(futures.len(), || None);

        let mut tasks = Vec::new();
        for (future, output) in futures.into_iter().zip(&mut outputs) {
            tasks.push(future.map(move |value| *output = Some(value)).boxed());
        }
        join_tasks(tasks).await;

        outputs.into_iter().map(|output| output.expect("all tasks have finished")).collect()
    })
}

fn join_tasks(tasks: Vec<BoxFuture<'_, ()>>) -> BoxFuture<'_, ()> {
    future::join_all(tasks).map(drop).boxed()
}

/// Calls `run` for each item, and awaits at most `limit` of its futures at a time.
pub(crate) fn for_each<'a, T, F: Future<Output = ()> + Send + 'a>(
    items: impl Stream<Item = T> + Send + 'a,
    limit: usize,
    mut run: impl FnMut(T) -> F + Send + 'a,
) -> BoxFuture<'a, ()> {
    run_tasks(items.map(move |item| run(item).boxed()).boxed(), limit)
}

fn run_tasks<'a>(tasks: BoxStream<'a, BoxFuture<'a, ()>>, limit: usize) -> BoxFuture<'a, ()> {
    tasks.for_each_concurrent(limit, std::convert::identity).boxed()
}
