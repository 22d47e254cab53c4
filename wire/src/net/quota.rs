//! Limits on the number of open connections, so that they cannot use up the file descriptors.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The limits by the names of the listeners. Several names can share one limit.
#[derive(Default)]
pub struct Quotas {
    by_listener: Mutex<HashMap<String, Arc<Semaphore>>>,
}

/// Counts a connection in its limit until it is dropped.
pub struct Admission {
    _permit: Option<OwnedSemaphorePermit>,
}

impl Quotas {
    /// Limits the connections that these listeners accept from now on to `most` at a time, together.
    pub fn set(&self, listeners: Vec<String>, most: usize) {
        let permits = Arc::new(Semaphore::new(most.min(Semaphore::MAX_PERMITS)));
        let mut quotas = self.by_listener.lock().unwrap_or_else(PoisonError::into_inner);
        quotas.extend(listeners.into_iter().map(|name| (name, Arc::clone(&permits))));
    }

    /// How many more connections the listener would accept now; None if it has no limit.
    pub fn left(&self, listener: &str) -> Option<usize> {
        let quotas = self.by_listener.lock().unwrap_or_else(PoisonError::into_inner);
        quotas.get(listener).map(|permits| permits.available_permits())
    }

    /// None if the listener has reached its limit.
    pub fn admit(&self, listener: &str) -> Option<Admission> {
        let quotas = self.by_listener.lock().unwrap_or_else(PoisonError::into_inner);
        let permit = quotas.get(listener).map(|permits| Arc::clone(permits).try_acquire_owned());
        Some(Admission { _permit: permit.transpose().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_share_a_limit_and_others_have_none() {
        let quotas = Quotas::default();
        quotas.set(vec!["a".to_owned(), "b".to_owned()], 1);
        let first = quotas.admit("a");
        assert!(first.is_some());
        assert!(quotas.admit("b").is_none());
        assert!(quotas.admit("c").is_some());
        drop(first);
        assert!(quotas.admit("b").is_some());
    }
}
