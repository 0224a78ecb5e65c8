//! Waits for work in flight to drain, while new work keeps starting.
//!
//! Each operation in flight holds a [`Pass`]. A waiter is released once every pass that predates it has been dropped.

use std::sync::Arc;

/// Marks work as in flight until it is dropped. Follow-up work holds a clone, so that waiters wait for that work too.
#[derive(Clone, Debug, Default)]
pub struct Pass(Arc<()>);

/// A gate with waiters of type `W`.
pub struct Gate<W> {
    current: Pass,
    /// The previous value of `current`, and the waiters to release once all clones of that pass have been dropped.
    draining: Option<(Pass, Vec<W>)>,
    /// Waiters that arrived while `draining` was occupied. They move there when its waiters are released.
    waiting: Vec<W>,
}

impl<W> Default for Gate<W> {
    fn default() -> Self {
        Gate { current: Pass::default(), draining: None, waiting: Vec::new() }
    }
}

impl<W> Gate<W> {
    /// Issues a pass.
    #[inline]
    pub fn enter(&self) -> Pass {
        self.current.clone()
    }

    /// Adds a waiter.
    pub fn wait(&mut self, waiter: W) {
        self.waiting.push(waiter);
        self.rotate();
    }

    /// Returns whether waiters can be released.
    #[inline]
    pub fn is_drained(&self) -> bool {
        self.draining.as_ref().is_some_and(|(pass, _)| Arc::strong_count(&pass.0) == 1)
    }

    /// Takes the waiters that can be released.
    pub fn release(&mut self) -> Vec<W> {
        let is_drained = self.is_drained();
        let released = self.draining.take_if(|_| is_drained).map(|(_, waiters)| waiters);
        self.rotate();
        released.unwrap_or_default()
    }

    fn rotate(&mut self) {
        if self.draining.is_none() && !self.waiting.is_empty() {
            self.draining = Some((std::mem::take(&mut self.current), std::mem::take(&mut self.waiting)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiter_waits_for_earlier_work_and_its_continuations_only() {
        let mut gate = Gate::default();
        let first = gate.enter();
        gate.wait('a');
        let (continuation, second) = (first.clone(), gate.enter());
        gate.wait('b');
        drop(first);
        assert!(gate.release().is_empty());
        drop(continuation);
        assert_eq!((gate.release(), gate.release()), (vec!['a'], vec![]));
        let _third = gate.enter();
        drop(second);
        assert_eq!(gate.release(), ['b']);
    }
}
