//! The output queue of one connection. Its *frames* (encoded packets) are removed by the connection's task or by `flush`, both
//! on the bus core.
//!
//! Invariant: `bytes` is the total size of the queued frames, plus the size of the frame that the task is writing.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

#[derive(Default)]
pub(crate) struct SendQueue<F = Rc<[u8]>> {
    frames: RefCell<VecDeque<F>>,
    bytes: Cell<usize>,
    closed: Cell<bool>,
    /// Whether the task holds a partly written frame.
    is_writing: Cell<bool>,
    /// One waker suffices, because a connection's reader and writer run in the same task.
    waker: Cell<Option<Waker>>,
}

impl<F: AsRef<[u8]>> SendQueue<F> {
    pub fn push(&self, frame: F) {
        self.bytes.set(self.bytes() + frame.as_ref().len());
        self.frames.borrow_mut().push_back(frame);
        self.wake();
    }

    pub fn close(&self) {
        self.closed.set(true);
        self.frames.borrow_mut().clear();
        self.wake();
    }

    pub fn is_closed(&self) -> bool {
        self.closed.get()
    }

    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Records that `bytes` were written, and that the task holds no frame.
    pub fn sent(&self, bytes: usize) {
        self.bytes.set(self.bytes() - bytes);
        self.is_writing.set(false);
    }

    /// Waits for the next frame. Returns `None` once the queue is closed.
    pub async fn next(&self) -> Option<F> {
        self.until(|| self.is_closed() || !self.frames.borrow().is_empty()).await;
        self.is_writing.set(true);
        self.frames.borrow_mut().pop_front().filter(|_| !self.is_closed())
    }

    /// Runs `task` and returns its result. If the queue is closed first, cancels `task` and returns `None`.
    pub async fn unless_closed<T>(&self, task: impl Future<Output = T>) -> Option<T> {
        let closed = async {
            self.until(|| self.is_closed()).await;
            None
        };
        futures_lite::future::or(async { Some(task.await) }, closed).await
    }

    /// Suspends the connection's task until `condition` holds. The condition is checked after each [`wake`](Self::wake).
    fn until(&self, condition: impl Fn() -> bool) -> impl Future<Output = ()> {
        poll_fn(move |context| {
            if condition() {
                return Poll::Ready(());
            }
            self.waker.set(Some(context.waker().clone()));
            Poll::Pending
        })
    }

    fn wake(&self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl SendQueue {
    /// Passes queued frames to `send`, which returns the number of bytes written, and stops at the first partial write. Sends
    /// nothing while the connection's task is writing a frame.
    pub fn flush(&self, mut send: impl FnMut(&[u8]) -> usize) {
        let mut frames = self.frames.borrow_mut();
        while let Some(frame) = frames.pop_front_if(|_| !self.is_writing.get()) {
            let taken = send(&frame);
            self.sent(taken);
            if taken < frame.len() {
                return frames.push_front(if taken == 0 { frame } else { frame[taken..].into() });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};

    #[test]
    fn frames_are_fifo_and_counted_until_sent() {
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
    fn partial_flush_preserves_order() {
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
        assert_eq!(block_on(send_queue.unless_closed(std::future::pending::<()>())), None);
    }
}
