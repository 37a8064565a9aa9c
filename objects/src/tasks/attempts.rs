//! Runs the function of each attempt, drops it when the attempt must stop, and says once how it has ended.

use super::{Task, TaskDefinition};
use crate::cache::Cache;
use crate::methods::{Table, outcome};
use crate::{Args, Error, MethodError, MethodResult, TaskHandler, lock, trace};
use futures::FutureExt;
use futures::future::BoxFuture;
use leasehold_objects_calls::{self as calls, Attempt, Calls};
use leasehold_objects_storage::{ObjectId, Routine};
use leasehold_persistence::objects::tasks::METHOD_PREFIX;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;
use tracing::Instrument;

/// A function with its arguments. It gives its result as JSON text.
type Bound = BoxFuture<'static, MethodResult<Arc<str>>>;
/// Decodes the arguments of one attempt.
type Bind = Arc<dyn Fn(Arc<Calls>, Arc<Attempt>) -> Result<Bound, Error> + Send + Sync>;

/// A task that is served.
pub(crate) struct ServedTask {
    pub definition: calls::TaskDefinition,
    bind: Bind,
}

impl ServedTask {
    pub fn new<T: 'static, A: Args, R: Serialize + DeserializeOwned + 'static>(
        task: TaskDefinition<T, A, R>,
        handler: impl TaskHandler<T, A, R>,
        methods: &Table,
    ) -> Result<Self, Error> {
        let (handler, signature) = (Arc::new(handler), task.signature);
        let bind: Bind = Arc::new(move |calls, attempt| {
            let (handler, args) = (Arc::clone(&handler), signature.decode_args(&attempt.args)?);
            Ok(Box::pin(async move {
                let result = handler.call(Task::new(calls, attempt), args).await?;
                Ok(signature.encode_result(&result)?)
            }))
        });
        Ok(Self { definition: task.checked(methods)?, bind })
    }
}

/// The attempts of one store. Dropping it stops them all.
#[derive(Default)]
pub(crate) struct Attempts {
    /// By kind and name.
    tasks: BTreeMap<(Arc<str>, Arc<str>), ServedTask>,
    running: Mutex<HashMap<u64, Running>>,
}

struct Running {
    object: ObjectId,
    /// The function runs until this is dropped.
    stop: Option<oneshot::Sender<()>>,
    /// It is closed once the function has begun.
    unbegun: oneshot::Sender<()>,
}

impl Attempts {
    pub fn add(&mut self, served: ServedTask) -> Result<(), Error> {
        let (kind, task) = (served.definition.kind.clone(), served.definition.task.clone());
        match self.tasks.insert((kind.clone(), task.clone()), served) {
            Some(_) => Err(Error::InvalidField(format!("task: {kind}.{task} has two handlers"))),
            None => Ok(()),
        }
    }

    pub fn definitions(&self) -> impl Iterator<Item = calls::TaskDefinition> {
        self.tasks.values().map(|it| it.definition.clone())
    }

    pub fn begin(self: &Arc<Self>, cache: &Arc<Cache>, attempt: Attempt) -> Result<(), Error> {
        let (number, kind, task) = (attempt.number, &attempt.object.kind, &attempt.task);
        let unknown = || Error::UnknownMethod(format!("the owner's release lacks the task {kind}.{task}"));
        let bind = Arc::clone(&self.tasks.get(&(kind.clone(), task.clone())).ok_or_else(unknown)?.bind);
        let (own, cache, (stop, stopped)) = (Arc::downgrade(self), Arc::clone(cache), oneshot::channel());
        let (unbegun, begin) = oneshot::channel();
        lock(&self.running).insert(number, Running { object: attempt.object.clone(), stop: Some(stop), unbegun });
        tokio::spawn(async move {
            let ended = run(&cache, bind, Arc::new(attempt), begin, stopped).await;
            if let Some(own) = own.upgrade() {
                cache.calls.tasks().ended(number, ended);
                lock(&own.running).remove(&number);
            }
        });
        Ok(())
    }

    pub fn stop(&self, number: u64) {
        lock(&self.running).entry(number).and_modify(|it| it.stop = None);
    }

    pub fn has_running(&self) -> bool {
        !lock(&self.running).is_empty()
    }

    pub fn has_beginning_or_stopping(&self) -> bool {
        lock(&self.running).values().any(|it| it.stop.is_none() || !it.unbegun.is_closed())
    }

    pub fn numbers_of(&self, object: &ObjectId) -> BTreeSet<u64> {
        lock(&self.running).iter().filter(|(_, it)| it.object == *object).map(|(number, _)| *number).collect()
    }
}

/// Returns the outcome, or why the function has not begun.
async fn run(
    cache: &Cache,
    bind: Bind,
    attempt: Arc<Attempt>,
    begin: oneshot::Receiver<()>,
    stopped: oneshot::Receiver<()>,
) -> Result<Arc<str>, Error> {
    let (span, method) = (trace::attempt(&attempt), Some(format!("{METHOD_PREFIX}{}", attempt.task).into()));
    let work = async {
        let (routine, (admit, admitted)) = (Routine { kind: attempt.object.kind.clone(), method }, oneshot::channel());
        cache.background.queue(routine, cache.storage.now_ms(), |pass| drop(admit.send(pass)));
        let pass = admitted.await.map_err(|_| Error::Unreachable("the process is ending".to_owned()))?;
        let function = attempt.stopwatch.time(bind(Arc::clone(&cache.calls), Arc::clone(&attempt))?);
        Ok::<_, Error>(futures::future::join(pass.run(function), async { drop(begin) }).await.0)
    };
    let until_stopped = async {
        tokio::select! {
            biased;
            _ = stopped => Ok(Err(MethodError::new("Stopped", "the attempt was told to stop"))),
            ended = work => ended,
        }
    };
    let caught = AssertUnwindSafe(until_stopped.instrument(span.clone())).catch_unwind().await;
    let ended = caught.unwrap_or_else(|why| Ok(Err(MethodError::panic(&*why))));
    let returned = ended.inspect_err(|error| trace::fail(&span, error))?;
    let returned = returned.as_deref().inspect_err(|error| trace::fail(&span, &error.to_error()));
    Ok(returned.map_or_else(outcome::with_evidence, |result| outcome::text(Ok(result))))
}
