//! The output queue of one connection, consumed by its task or by a flush. Both run on the bus core.
//!
//! Invariant: `bytes` counts the queued frames, plus the task's frame until it is completely written.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

pub(crate) struct SendQueue<F = Rc<[u8]>>(RefCell<Inner<F>>);

struct Inner<F> {
    frames: VecDeque<F>,
    bytes: usize,
    closed: bool,
    /// Whether the task holds a partly written frame.
    is_writing: bool,
    waker: Option<Waker>,
}

impl<F> Default for SendQueue<F> {
    fn default() -> Self {
        SendQueue(RefCell::new(Inner {
            frames: VecDeque::new(),
            bytes: 0,
            closed: false,
            is_writing: false,
            waker: None,
        }))
    }
}

impl<F: AsRef<[u8]>> SendQueue<F> {
    pub fn push(&self, frame: F) {
        let mut inner = self.0.borrow_mut();
        inner.bytes += frame.as_ref().len();
        inner.frames.push_back(frame);
        inner.wake();
    }

    pub fn close(&self) {
        let mut inner = self.0.borrow_mut();
        inner.closed = true;
        inner.frames.clear();
        inner.wake();
    }

    pub fn is_closed(&self) -> bool {
        self.0.borrow().closed
    }

    pub fn bytes(&self) -> usize {
        self.0.borrow().bytes
    }

    /// Records that the task has written its frame.
    pub fn sent(&self, bytes: usize) {
        let mut inner = self.0.borrow_mut();
        inner.bytes -= bytes;
        inner.is_writing = false;
    }

    /// Waits for the next frame. Returns `None` once the queue is closed.
    pub async fn next(&self) -> Option<F> {
        poll_fn(|context| {
            let mut inner = self.0.borrow_mut();
            if inner.closed {
                return Poll::Ready(None);
            }
            let frame = inner.frames.pop_front();
            inner.is_writing = frame.is_some();
            frame.map_or_else(|| inner.wait(context), |frame| Poll::Ready(Some(frame)))
        })
        .await
    }

    pub async fn closed(&self) {
        poll_fn(|context| {
            let mut inner = self.0.borrow_mut();
            if inner.closed { Poll::Ready(()) } else { inner.wait(context) }
        })
        .await;
    }
}

impl SendQueue {
    /// Passes frames to `send` until a short write. Never overtakes the task's frame.
    pub fn flush(&self, mut send: impl FnMut(&[u8]) -> usize) {
        let mut inner = self.0.borrow_mut();
        while !inner.is_writing
            && let Some(frame) = inner.frames.pop_front()
        {
            let taken = send(&frame);
            inner.bytes -= taken;
            if taken < frame.len() {
                return inner.frames.push_front(if taken == 0 { frame } else { frame[taken..].into() });
            }
        }
    }
}

impl<F> Inner<F> {
    fn wait<T>(&mut self, context: &Context<'_>) -> Poll<T> {
        self.waker = Some(context.waker().clone());
        Poll::Pending
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};

    #[test]
    fn frames_leave_in_order_and_count_until_they_have_left() {
        let send_queue: SendQueue = SendQueue::default();
        send_queue.push(b"one".as_slice().into());
        send_queue.push(b"three".as_slice().into());
        let first = block_on(send_queue.next()).unwrap();
        assert_eq!((&first[..], send_queue.bytes()), (&b"one"[..], 8));
        send_queue.sent(3);
        assert_eq!(block_on(send_queue.next()).unwrap()[..], *b"three");
        assert_eq!(send_queue.bytes(), 5);
        assert!(block_on(poll_once(send_queue.next())).is_none());
    }

    #[test]
    fn a_flush_leaves_the_rest_to_the_task_and_does_not_overtake_it() {
        let send_queue: SendQueue = SendQueue::default();
        ["one", "three", "six"].into_iter().for_each(|frame| send_queue.push(frame.as_bytes().into()));
        let flush = || {
            let mut wire = Vec::new();
            send_queue.flush(|frame| {
                wire.extend_from_slice(&frame[..3]);
                3
            });
            wire
        };
        assert_eq!(flush(), b"onethr");
        assert_eq!(block_on(send_queue.next()).unwrap()[..], *b"ee");
        assert_eq!(flush(), b"");
        send_queue.sent(2);
        assert_eq!((flush(), send_queue.bytes()), (b"six".to_vec(), 0));
    }

    #[test]
    fn a_closed_link_sends_nothing_more() {
        let send_queue: SendQueue = SendQueue::default();
        send_queue.push(b"frame".as_slice().into());
        send_queue.close();
        assert!(block_on(send_queue.next()).is_none() && send_queue.is_closed());
        block_on(send_queue.closed());
    }
}
