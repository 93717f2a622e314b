//! Ends the calls that would never finish, when the process stops.
//!
//! Waiting for a watch only delays a restart, during which a single member serves no new call. The signal is one per call,
//! so that polling it takes no lock that threads share.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Context;

use rpc::api::errors;
use rpc::api::method::Method;
use rpc::api::status::Status;
use tokio::sync::oneshot;

/// The endless calls of a connection.
#[derive(Debug, Default)]
pub(super) struct EndlessCalls {
    /// Dropping one ends its call.
    open: Vec<oneshot::Sender<()>>,
    have_ended: bool,
}

/// The signal for one call.
pub(super) struct Ending(Option<oneshot::Receiver<()>>);

impl EndlessCalls {
    /// Returns the signal for a call of `method`. It never comes if such calls finish by themselves.
    pub(super) fn ending(&mut self, method: Method) -> Ending {
        if !matches!(
            method,
            Method::Watch | Method::LeaseKeepAlive | Method::Observe | Method::HealthWatch
        ) {
            return Ending(None);
        }
        if self.open.len() == self.open.capacity() {
            self.open.retain(|call| !call.is_closed());
            // Otherwise a list that is nearly full would be searched for each call.
            self.open.reserve(self.open.len());
        }
        let (sender, receiver) = oneshot::channel();
        if !self.have_ended {
            self.open.push(sender);
        }
        Ending(Some(receiver))
    }

    /// Ends the open calls and all later ones if `stop` is ready. Returns whether they have ended.
    pub(super) fn end_on(
        &mut self,
        stop: Pin<&mut impl Future>,
        context: &mut Context<'_>,
    ) -> bool {
        if !self.have_ended && stop.poll(context).is_ready() {
            *self = Self { open: Vec::new(), have_ended: true };
        }
        self.have_ended
    }
}

impl Ending {
    /// Runs `call` until the signal. The status is `Unavailable` then, so clients resume at another member.
    pub(super) fn run(
        &mut self,
        mut call: Pin<&mut impl Future<Output = Result<(), Status>>>,
    ) -> impl Future<Output = Result<(), Status>> {
        poll_fn(move |context| {
            let result = call.as_mut().poll(context);
            match &mut self.0 {
                Some(signal) if result.is_pending() => {
                    Pin::new(signal).poll(context).map(|_dropped| Err(errors::STOPPED))
                }
                _ => result,
            }
        })
    }
}
