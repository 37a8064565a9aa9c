//! Methods: their definitions, their handlers, and the list of both that a service serves.
//!
//! Handlers have different types, and one table must hold them all. So each is wrapped in a function that takes the
//! arguments as JSON text, and returns the handler *bound* to its decoded arguments.

mod args;
mod definition;
pub(crate) mod error;
mod handler;
pub(crate) mod migration;
pub(crate) mod outcome;
mod refusal;

pub use args::Args;
pub use definition::{Kind, Method};
pub(crate) use error::panic_text;
pub use error::{MethodError, MethodResult, OrFail};
pub use handler::{AsyncHandler, Handler, TaskHandler};
pub(crate) use refusal::code_of;
pub use refusal::{CallError, Failure, Refusal};

use crate::declared::Shared;
use crate::format::Encoding;
use crate::objects::Declared;
use crate::tasks::{Attempts, ServedTask};
use crate::turn::{Base, Changes, IN_TURN};
use crate::{Error, Object, State, Store, TaskDefinition, Turn, limits};
use futures::FutureExt;
use futures::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// The result of a method as JSON text, with what it has changed.
pub(crate) type Returned = MethodResult<(Arc<str>, Changes)>;

/// A handler with its arguments.
pub(crate) enum Bound {
    Plain(Box<dyn FnOnce(Base) -> Returned + Send>),
    Async(Box<dyn FnOnce(Base) -> BoxFuture<'static, Returned> + Send>),
}

impl Bound {
    /// Wraps a plain method, so that a panic becomes its error.
    fn plain(method: impl FnOnce(Base) -> Returned + Send + 'static) -> Self {
        Self::Plain(Box::new(|base| {
            catch_unwind(AssertUnwindSafe(|| method(base))).unwrap_or_else(|why| Err(MethodError::panic(&*why)))
        }))
    }
}

/// Decodes the arguments of one run.
type Bind = Box<dyn Fn(&str) -> Result<Bound, Error> + Send + Sync>;
/// Makes a method ready to serve, which declares its kind in the store. [`ServeTask`] does that for a task.
type ServeMethod = Box<dyn FnOnce(&Store) -> Result<Served, Error> + Send>;
type ServeTask = Box<dyn FnOnce(&Store, &Table) -> Result<ServedTask, Error> + Send>;
/// Declares the kind of an [`Object`] in the store, and returns its methods and tasks.
type ServeObject = fn(&Store, &Shared) -> Result<Methods, Error>;

/// A method that is served.
pub(crate) struct Served {
    pub kind: Arc<Declared>,
    pub must_exist: bool,
    pub creates: bool,
    pub bind: Bind,
}

/// The served methods, by kind and then by name.
pub(crate) type Table = BTreeMap<&'static str, BTreeMap<&'static str, Arc<Served>>>;

/// The handlers of a service's methods and tasks, for [`Store::serve`]. Every executor must serve the same ones.
///
/// Methods that you declare by hand, as below, store the same names and rows as those of [`object`](crate::object).
/// [`Turn::split`](crate::Turn::split) gives one its state and its effects at the same time.
///
/// ```
/// use leasehold_objects::{Kind, Method, MethodResult, Methods, Page, Turn};
///
/// const ROOMS: Kind<()> = Kind::new("room");
/// const SAY: Method<(), (String,), u64> = ROOMS.method("say");
/// const TRIM: Method<(), (), usize> = ROOMS.method("trim");
///
/// fn say(room: &mut Turn<()>, text: String) -> MethodResult<u64> {
///     Ok(room.log("chat").append(&text)?)
/// }
///
/// async fn trim(room: &mut Turn<()>) -> MethodResult<usize> {
///     Ok(room.log::<String>("chat").delete_range(Page::first(1000)).await?)
/// }
///
/// let methods = Methods::new().method(SAY, say).async_method(TRIM, trim);
/// ```
#[derive(Default)]
#[must_use]
pub struct Methods {
    methods: Vec<((&'static str, &'static str), ServeMethod)>,
    tasks: Vec<ServeTask>,
    objects: Vec<ServeObject>,
    shared: Shared,
}

impl Methods {
    /// An empty list.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the kind `T`, with all that its [`object`](crate::object) attribute declares.
    pub fn object<T: Object>(mut self) -> Self {
        self.objects.push(T::serve);
        self
    }

    /// Gives `value` to each function of an [`object`](crate::object) that has a parameter `#[shared] name: &V`. There
    /// is one value for each type, so a second value of the same type replaces the first.
    pub fn with<V: Send + Sync + 'static>(mut self, value: V) -> Self {
        self.shared.insert(value);
        self
    }

    /// Adds a plain handler: `fn(&mut Turn<T>, arguments...) -> MethodResult<R>`. It must not block.
    ///
    /// Plain methods that are queued for the same key share one commit. If the database refuses that commit, each
    /// method runs again with a commit of its own.
    pub fn method<T: State, A: Args, R>(self, method: Method<T, A, R>, handler: impl Handler<T, A, R>) -> Self
    where
        R: Serialize + DeserializeOwned + 'static,
    {
        let handler = Arc::new(handler);
        self.add(method, move |args| {
            let handler = Arc::clone(&handler);
            Bound::plain(move |base| {
                let (mut turn, before) = Turn::begin(base)?;
                let result = IN_TURN.sync_scope((), || handler.call(&mut turn, args))?;
                returned(method, &result, turn, &before)
            })
        })
    }

    /// Adds a handler that may wait, and so may read entries: `async fn(&mut Turn<T>, arguments...) -> MethodResult<R>`.
    ///
    /// It never shares a commit with other methods. Its future is dropped when the lease ends, or when a hand-over of
    /// the shard has used half of its grace period.
    pub fn async_method<T: State, A: Args, R, H>(self, method: Method<T, A, R>, handler: H) -> Self
    where
        R: Serialize + DeserializeOwned + 'static,
        H: for<'a> AsyncHandler<'a, T, (), A, R>,
    {
        self.add_async(method, (), handler)
    }

    /// Like [`async_method`](Self::async_method), and the handler gets a clone of `context` before its arguments.
    pub fn async_method_with<T: State, A: Args, R, C, H>(self, method: Method<T, A, R>, context: C, handler: H) -> Self
    where
        R: Serialize + DeserializeOwned + 'static,
        C: Clone + Send + Sync + 'static,
        H: for<'a> AsyncHandler<'a, T, (C,), A, R>,
    {
        self.add_async(method, (context,), handler)
    }

    /// Adds the function of a task: `async fn(Task<T>, arguments...) -> MethodResult<R>`. A closure can give it more, as in
    /// `move |task, prompt| think(task, model.clone(), prompt)`.
    ///
    /// It runs outside a turn, and goes on when its shard moves. Its future is dropped when the attempt is cancelled,
    /// is replaced, times out, or is interrupted because the process stops. An error or a panic uses one of the task's
    /// tries.
    pub fn task<T: State, A: Args, R>(
        mut self,
        task: TaskDefinition<T, A, R>,
        handler: impl TaskHandler<T, A, R>,
    ) -> Self
    where
        R: Serialize + DeserializeOwned + 'static,
    {
        self.tasks.push(Box::new(move |store, methods| {
            store.declared(task.kind())?;
            ServedTask::new(task, handler, methods)
        }));
        self
    }

    /// Adds the methods and tasks of another module.
    pub fn merge(mut self, other: Self) -> Self {
        self.methods.extend(other.methods);
        self.tasks.extend(other.tasks);
        self.objects.extend(other.objects);
        self.shared.merge(other.shared);
        self
    }

    fn add_async<T: State, A: Args, R, C, H>(self, method: Method<T, A, R>, context: C, handler: H) -> Self
    where
        R: Serialize + DeserializeOwned + 'static,
        C: Clone + Send + Sync + 'static,
        H: for<'a> AsyncHandler<'a, T, C, A, R>,
    {
        let shared = Arc::new((handler, context));
        self.add(method, move |args| {
            let shared = Arc::clone(&shared);
            Bound::Async(Box::new(move |base| {
                let attempt = async move {
                    let (handler, context) = &*shared;
                    let (mut turn, before) = Turn::begin(base)?;
                    let result = handler.call(&mut turn, context.clone(), args).await?;
                    returned(method, &result, turn, &before)
                };
                let caught = AssertUnwindSafe(IN_TURN.scope((), attempt)).catch_unwind();
                caught.map(|ended| ended.unwrap_or_else(|why| Err(MethodError::panic(&*why)))).boxed()
            }))
        })
    }

    fn add<T: State, A: Args, R: 'static>(
        mut self,
        method: Method<T, A, R>,
        bind: impl Fn(A) -> Bound + Send + Sync + 'static,
    ) -> Self {
        let bind: Bind = Box::new(move |args: &str| method.decode_args(args).map(&bind));
        let serve = move |store: &Store| {
            let Method { must_exist, creates, .. } = method;
            if must_exist && creates {
                return Err(Error::InvalidField(format!("{method}: `must_exist` and `creates` exclude each other")));
            }
            Ok(Served { kind: store.declared(method.kind())?, must_exist, creates, bind })
        };
        self.methods.push(((method.kind().name(), method.name()), Box::new(serve)));
        self
    }

    /// Checks the methods and tasks, and declares their kinds in `store`.
    pub(crate) fn into_served(mut self, store: &Store) -> Result<(Table, Attempts), Error> {
        self.shared.insert(store.client());
        for serve in std::mem::take(&mut self.objects) {
            let of_object = serve(store, &self.shared)?;
            self = self.merge(of_object);
        }

        let mut table = Table::new();
        for ((kind, name), serve) in self.methods {
            limits::check_name("method", name)?;
            let served = Arc::new(serve(store)?);
            if table.entry(kind).or_default().insert(name, served).is_some() {
                return Err(Error::InvalidField(format!("method: {kind}.{name} has two handlers")));
            }
        }

        let mut attempts = Attempts::default();
        for serve in self.tasks {
            attempts.add(serve(store, &table)?)?;
        }
        Ok((table, attempts))
    }
}

/// Ends the turn of a method that has returned `result`. A message's result is not encoded, because nobody reads it.
fn returned<T: State, A, R>(method: Method<T, A, R>, result: &R, turn: Turn<T>, before: &Encoding) -> Returned
where
    R: Serialize + DeserializeOwned,
{
    let result = if turn.is_message() { "null".into() } else { method.encode_result(result)? };
    Ok((result, turn.end(before)?))
}

impl fmt::Debug for Methods {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.methods.iter().map(|((kind, name), ..)| format!("{kind}.{name}"))).finish()
    }
}
