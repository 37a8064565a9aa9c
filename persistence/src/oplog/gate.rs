//! A gate at which callers wait until it is released. Tests use it to pause a write inside a store.

use std::sync::Arc;
use tokio::sync::Semaphore;

/// A gate that starts closed, and stays open once it is released. Clones share one gate.
#[derive(Debug, Clone)]
pub struct Gate {
    arrived: Arc<Semaphore>,
    open: Arc<Semaphore>,
}

impl Default for Gate {
    fn default() -> Self {
        Self { arrived: Arc::new(Semaphore::new(0)), open: Arc::new(Semaphore::new(0)) }
    }
}

impl Gate {
    /// Waits until the gate is released.
    pub async fn pass(&self) {
        self.arrived.add_permits(1);
        // Dropping the one permit at once lets the next caller pass too. The semaphore is never closed.
        drop(self.open.acquire().await);
    }

    /// Waits until one more caller stands at the gate, or has passed it.
    pub async fn reached(&self) {
        if let Ok(permit) = self.arrived.acquire().await {
            permit.forget();
        }
    }

    /// Opens the gate for good.
    pub fn release(&self) {
        self.open.add_permits(1);
    }
}
