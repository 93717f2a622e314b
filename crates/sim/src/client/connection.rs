//! Both ends of a streaming call between a client and a member.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use rpc::api::payload::Payload;
use rpc::api::status::Status;
use rpc::api::streams::{Disconnected, RequestStream, ResponseStream};

/// A streaming call; clones are the same call. The client reads as slowly as it likes, and the member waits for it.
#[derive(Debug, Clone, Default)]
pub struct Connection(Rc<RefCell<State>>);

#[derive(Debug, Default)]
struct State {
    requests: VecDeque<Bytes>,
    has_finished: bool,
    responses: VecDeque<Bytes>,
    /// Responses that may wait for the client; `None` for any number.
    responses_max: Option<usize>,
    is_closed: bool,
    /// How the member has ended the call.
    end: Option<Result<(), Status>>,
    /// The member's task, if it waits.
    waiting: Option<Waker>,
}

impl Connection {
    /// Begins a call whose member sends no more than `responses_max` responses ahead of the client.
    pub fn new(responses_max: usize) -> Self {
        let connection = Self::default();
        connection.0.borrow_mut().responses_max = Some(responses_max);
        connection
    }

    /// Begins a call with all its requests.
    pub fn with_requests(requests: impl IntoIterator<Item = Bytes>) -> Self {
        let connection = Self::default();
        connection.0.borrow_mut().requests.extend(requests);
        connection.0.borrow_mut().has_finished = true;
        connection
    }

    /// Sends a request.
    pub fn request(&self, message: Bytes) {
        self.change(|state| state.requests.push_back(message));
    }

    /// Takes the next response.
    pub fn next_response(&self) -> Option<Bytes> {
        self.change(|state| state.responses.pop_front())
    }

    /// Takes all responses as one message: the fields of messages that follow each other are merged.
    pub fn merged(&self) -> Bytes {
        let responses = self.change(|state| std::mem::take(&mut state.responses));
        let mut all = BytesMut::new();
        for response in &responses {
            all.extend_from_slice(response);
        }
        all.freeze()
    }

    /// Closes the connection.
    pub fn close(&self) {
        self.change(|state| state.is_closed = true);
    }

    /// Notes how the member has ended the call.
    pub fn end(&self, end: Result<(), Status>) {
        self.change(|state| state.end = Some(end));
    }

    /// Returns how the member has ended the call, once the client has read all responses.
    pub fn ended(&self) -> Option<Result<(), Status>> {
        let state = self.0.borrow();
        state.end.clone().filter(|_| state.responses.is_empty())
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let (changed, waiting) = {
            let state = &mut *self.0.borrow_mut();
            (change(state), state.waiting.take())
        };
        waiting.into_iter().for_each(Waker::wake);
        changed
    }

    /// Returns what `poll` finds, or waits for the next change.
    fn poll<T>(&self, task: &Context<'_>, poll: impl FnOnce(&mut State) -> Option<T>) -> Poll<T> {
        let state = &mut *self.0.borrow_mut();
        let Some(found) = poll(state) else {
            state.waiting = Some(task.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready(found)
    }
}

impl RequestStream for Connection {
    async fn message(&mut self) -> Result<Option<Bytes>, Status> {
        poll_fn(|task| {
            self.poll(task, |state| {
                let message = state.requests.pop_front();
                (message.is_some() || state.has_finished).then_some(Ok(message))
            })
        })
        .await
    }
}

impl ResponseStream for Connection {
    async fn send(&mut self, payload: Payload) -> Result<(), Disconnected> {
        let message = payload.into_message().await.map_err(|_failed| Disconnected)?;
        poll_fn(|task| {
            self.poll(task, |state| {
                if state.is_closed {
                    return Some(Err(Disconnected));
                }
                let has_space = state.responses_max.is_none_or(|max| state.responses.len() < max);
                has_space.then(|| {
                    state.responses.push_back(message.clone());
                    Ok(())
                })
            })
        })
        .await
    }

    async fn gone(&mut self) {
        poll_fn(|task| self.poll(task, |state| state.is_closed.then_some(()))).await;
    }
}
