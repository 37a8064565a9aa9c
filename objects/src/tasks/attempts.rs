//! Runs the attempts of tasks: calls the task's function, drops it if the attempt must stop, and reports how it has
//! ended.

use super::{Task, TaskDefinition};
use crate::cache::Cache;
use crate::hangs::{Code, Role};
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
        let handler = Arc::new(handler);
        let signature = task.signature;
        let bind: Bind = Arc::new(move |calls, attempt| {
            let handler = Arc::clone(&handler);
            let args = signature.decode_args(&attempt.args)?;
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
    /// Its receiver is dropped once the function has begun. The testkit checks that.
    unbegun: oneshot::Sender<()>,
}

impl Attempts {
    pub fn add(&mut self, served: ServedTask) -> Result<(), Error> {
        let kind = served.definition.kind.clone();
        let task = served.definition.task.clone();
        match self.tasks.insert((kind.clone(), task.clone()), served) {
            Some(_) => Err(Error::InvalidField(format!("task: {kind}.{task} has two handlers"))),
            None => Ok(()),
        }
    }

    pub fn definitions(&self) -> impl Iterator<Item = calls::TaskDefinition> {
        self.tasks.values().map(|it| it.definition.clone())
    }

    pub fn begin(self: &Arc<Self>, cache: &Arc<Cache>, attempt: Attempt) -> Result<(), Error> {
        let number = attempt.number;
        let kind = &attempt.object.kind;
        let task = &attempt.task;
        let unknown = || Error::UnknownMethod(format!("the owner's release lacks the task {kind}.{task}"));
        let bind = Arc::clone(&self.tasks.get(&(kind.clone(), task.clone())).ok_or_else(unknown)?.bind);

        let (stop, stopped) = oneshot::channel();
        let (unbegun, begin) = oneshot::channel();
        lock(&self.running).insert(number, Running { object: attempt.object.clone(), stop: Some(stop), unbegun });

        let own = Arc::downgrade(self);
        let cache = Arc::clone(cache);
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
        if let Some(running) = lock(&self.running).get_mut(&number) {
            running.stop = None;
        }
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

/// Runs the function of one attempt until it ends or is `stopped`. Returns its outcome, or why it has not begun.
///
/// `begin` is dropped once the function has been polled for the first time.
async fn run(
    cache: &Cache,
    bind: Bind,
    attempt: Arc<Attempt>,
    begin: oneshot::Receiver<()>,
    stopped: oneshot::Receiver<()>,
) -> Result<Arc<str>, Error> {
    let span = trace::attempt(&attempt);
    let method = Some(format!("{METHOD_PREFIX}{}", attempt.task).into());
    let work = async {
        let routine = Routine { kind: attempt.object.kind.clone(), method };
        let (admit, admitted) = oneshot::channel();
        cache.background.queue(routine, cache.storage.now_ms(), |pass| drop(admit.send(pass)));
        let pass = admitted.await.map_err(|_| Error::Unreachable("the process is ending".to_owned()))?;

        let code = Code::new(&attempt.object, Arc::clone(&attempt.task), Role::Named);
        let function = cache.polls.watch(code, bind(Arc::clone(&cache.calls), Arc::clone(&attempt))?);
        let function = attempt.stopwatch.time(function);
        let (returned, ()) = futures::future::join(pass.run(function), async { drop(begin) }).await;
        Ok::<_, Error>(returned)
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
