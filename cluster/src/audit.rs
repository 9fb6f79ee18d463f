//! Logs the changes that an operator or the application makes to a cluster.

use crate::environment::Operation;
use std::fmt::Display;

/// Logs a change whose caller stops waiting, because the change may still take effect.
struct Pending<'a>(Option<&'a str>);

/// Returns an operation that logs its result. `change` is a phrase such as "drain node 3".
pub(crate) fn logged<T, E: Display>(
    change: impl Into<String>,
    work: impl Future<Output = Result<T, E>> + Send + 'static,
) -> Operation<Result<T, E>> {
    let change = change.into();
    let work = Box::pin(work);

    Operation::new(async move {
        let mut pending = Pending(Some(&change));
        let result = work.await;
        pending.0.take();

        match &result {
            Ok(_) => tracing::info!("the request to {change} has succeeded"),
            Err(error) => tracing::info!("the request to {change} has returned an error: {error}"),
        }
        result
    })
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if let Some(change) = self.0 {
            tracing::info!("the request to {change} was interrupted");
        }
    }
}
