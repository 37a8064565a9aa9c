//! The values that a service shares with its methods and tasks, such as an HTTP client.

use crate::Error;
use std::any::{Any, TypeId, type_name};
use std::collections::HashMap;
use std::sync::Arc;

/// One value for each type.
#[derive(Debug, Clone, Default)]
pub struct Shared(HashMap<TypeId, Arc<dyn Any + Send + Sync>>);

impl Shared {
    pub(crate) fn insert<V: Send + Sync + 'static>(&mut self, value: V) {
        self.0.insert(TypeId::of::<V>(), Arc::new(value));
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// The value that `function` needs.
    ///
    /// # Errors
    /// The service has given no value of this type.
    pub fn get<V: Send + Sync + 'static>(&self, function: &str) -> Result<Arc<V>, Error> {
        let value = self.0.get(&TypeId::of::<V>()).and_then(|value| Arc::clone(value).downcast().ok());
        value.ok_or_else(|| {
            let missing = type_name::<V>();
            Error::InvalidField(format!(
                "{function} needs a shared {missing}; give one to the service by `.with(value)`"
            ))
        })
    }
}
