//! The definitions of kinds and methods: a name, and the types that go with it.
//!
//! A definition has no handler and no connection, so a worker can import it without the service's code.

use super::Args;
use crate::{Error, KindOptions, TaskDefinition, format};
use leasehold_objects_storage::ObjectId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

/// A kind of object whose state is `T`. Make it a constant.
pub struct Kind<T> {
    name: &'static str,
    pub(crate) options: fn() -> KindOptions,
    state: PhantomData<fn() -> T>,
}

impl<T> Kind<T> {
    /// `name` has 1 to 128 letters, digits, `.`, `_` or `-`. That is checked where the kind is used.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self { name, options: KindOptions::default, state: PhantomData }
    }

    /// Sets the kind's options, such as `|| KindOptions::default().store_initial(true)`.
    #[must_use]
    pub const fn options(self, options: fn() -> KindOptions) -> Self {
        Self { options, ..self }
    }

    /// Defines a method. Its name has the same form as a kind's.
    #[must_use]
    pub const fn method<A, R>(self, name: &'static str) -> Method<T, A, R> {
        Method { kind: self, name, must_exist: false, creates: false, signature: PhantomData }
    }

    /// Defines a task. Its name has the same form as a kind's, and may equal the name of a method.
    pub const fn task<A, R>(self, name: &'static str) -> TaskDefinition<T, A, R> {
        TaskDefinition::new(self.method(name))
    }

    /// Its name.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn object(&self, key: &str) -> ObjectId {
        ObjectId { kind: self.name.into(), key: key.into() }
    }
}

/// A method of a [`Kind`] whose state is `T`. It takes the tuple `A`, and returns `R`. Make it a constant.
///
/// ```
/// use leasehold_objects::{Kind, Method};
///
/// const STOCK: Kind<u32> = Kind::new("stock");
/// const TAKE: Method<u32, (String, u32), bool> = STOCK.method("take");
/// const EMPTY: Method<u32> = STOCK.method("empty");
/// ```
pub struct Method<T, A = (), R = ()> {
    kind: Kind<T>,
    name: &'static str,
    pub(super) must_exist: bool,
    pub(super) creates: bool,
    signature: PhantomData<fn(A) -> R>,
}

impl<T, A, R> Method<T, A, R> {
    /// Makes the method run only on an object that is stored. If the object is not stored, a call fails with
    /// [`Error::NotFound`], and a message is kept as rejected. The owner's process checks this, so setting it only
    /// in the caller has no effect.
    #[must_use]
    pub const fn must_exist(self) -> Self {
        Self { must_exist: true, ..self }
    }

    /// Lets a message or a timer create the object again, even if it was sent before the object was deleted. Otherwise it
    /// is kept as rejected. The owner's process checks this, and refuses to serve a method that also must exist.
    #[must_use]
    pub const fn creates(self) -> Self {
        Self { creates: true, ..self }
    }

    /// Its kind.
    #[must_use]
    pub const fn kind(&self) -> Kind<T> {
        self.kind
    }

    /// Its name within the kind.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Checks that the method is of the kind of `object`. The compiler cannot, because two kinds may have one type of
    /// state.
    pub(crate) fn check_kind(&self, field: &str, object: &ObjectId) -> Result<(), Error> {
        if self.kind.name == &*object.kind {
            return Ok(());
        }
        Err(Error::InvalidField(format!("{field}: {self} is not of this object's kind, {}", object.kind)))
    }
}

impl<T, A, R: Serialize + DeserializeOwned> Method<T, A, R> {
    pub(crate) fn encode_result(&self, result: &R) -> Result<Arc<str>, Error> {
        format::encode(result).map_err(|why| Error::InvalidState(format!("{self}: result: {why}")))
    }
}

impl<T, A: Args, R> Method<T, A, R> {
    pub(crate) fn encode_args(&self, args: &A) -> Result<Arc<str>, Error> {
        args.encode().map(Arc::from).map_err(|why| Error::InvalidArgument(format!("{self}: {why}")))
    }

    pub(crate) fn decode_args(&self, text: &str) -> Result<A, Error> {
        A::decode(text).map_err(|why| Error::InvalidArgument(format!("{self}: {why}")))
    }
}

impl<T> Clone for Kind<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Kind<T> {}

impl<T, A, R> Clone for Method<T, A, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T, A, R> Copy for Method<T, A, R> {}

impl<T> fmt::Debug for Kind<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Kind({})", self.name)
    }
}

impl<T, A, R> fmt::Debug for Method<T, A, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Method({self})")
    }
}

/// `KIND.METHOD`.
impl<T, A, R> fmt::Display for Method<T, A, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.kind.name, self.name)
    }
}
