//! One request as the retry policy sees it.

use super::{Posted, Shared, TestNetwork};
use crate::secret::Secret;
use crate::wire::{Answer, CONTENT_TYPE, MAX_RESPONSE_BYTES, Request, Response, Wants};
use bytes::Bytes;
use futures::FutureExt;
use http::{StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use leasehold_gateway::forward::direct::{Chosen, Course};
use leasehold_gateway::retry::{Call, Deadline, Repeat, Target, Unanswered};
use leasehold_gateway::router::Attempts as History;
use leasehold_gateway::router::policy::Outcome;
use leasehold_model::ShardId;
use leasehold_model::error::Refusal;
use leasehold_objects_storage::Error;
use leasehold_rpc::middleware::{CALL_PATH, PROOF};
use leasehold_rpc::tunnel::Body;
use leasehold_shards::Lease;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The owner refuses a waiting call this long before its deadline, so that the caller hears "not run".
const LONGEST_MARGIN: Duration = Duration::from_millis(250);
/// A process that is dying still takes connections, so the one repeat waits for another owner, or this long.
const PAUSE_AFTER_BREAK: Duration = Duration::from_secs(1);
/// How long a refused proof is tried again. Caller and owner both read a new secret within that time.
const SECRET_PATIENCE: Duration = Duration::from_secs(1);

pub(super) struct Attempts<'a> {
    client: &'a Shared,
    key: &'a str,
    request: Request,
    /// Set once an attempt was to leave the process.
    course: Option<Course<'a>>,
    /// The lease of this process, if the last attempt stayed here.
    lease: Option<Lease>,
    /// What the owner has said to the last attempt.
    refusal: Option<Error>,
    proof_refused_at: Option<Instant>,
    may_have_run: bool,
}

pub(super) enum Way {
    Here,
    There(Chosen),
    Test(Arc<dyn TestNetwork>),
}

impl<'a> Attempts<'a> {
    pub const fn new(client: &'a Shared, key: &'a str, request: Request) -> Self {
        Self {
            client,
            key,
            request,
            course: None,
            lease: None,
            refusal: None,
            proof_refused_at: None,
            may_have_run: false,
        }
    }

    /// What the caller gets.
    pub fn error(&mut self, ended: &Unanswered, timeout: Duration) -> Error {
        let (kind, key) = (&self.request.kind, &self.request.key);
        let cause = ended.last.words().unwrap_or_else(|| ended.attempts.to_string());
        match self.refusal.take() {
            _ if ended.attempts.may_have_run
                && matches!(self.request.wants, Wants::Operation(_) | Wants::Retry { .. }) =>
            {
                Error::OutcomeUnknown(cause)
            }
            _ if ended.attempts.may_have_run && !matches!(self.request.wants, Wants::Query(_) | Wants::Turn) => {
                Error::OutcomeUnknown(format!("{kind} {key:?}: the method may have run: {cause}"))
            }
            None if matches!(ended.last, Outcome::Refused(Refusal::Overloaded { .. })) => {
                Error::Overloaded(format!("{kind} {key:?}: {cause}"))
            }
            Some(Error::Unreachable(_) | Error::OutcomeUnknown(_)) | None => {
                let late = if ended.out_of_time { format!("not served within {timeout:?}: ") } else { String::new() };
                Error::Unreachable(format!("{kind} {key:?}: {late}{cause}"))
            }
            Some(Error::UnknownMethod(why)) if self.is_long_poll() => Error::Unreachable(why),
            Some(refusal) => refusal,
        }
    }

    fn is_long_poll(&self) -> bool {
        matches!(&self.request.wants, Wants::Query(query) if query.waits())
    }

    async fn ask(&mut self, way: Way, deadline: &Deadline) -> Result<Result<Answer, Error>, Outcome> {
        let remaining = deadline.remaining();
        let within = remaining - (remaining / 10).min(LONGEST_MARGIN);
        self.request.within_ms = within.as_millis().try_into().unwrap_or(u64::MAX);
        if let Wants::Call { is_repeat, .. } = &mut self.request.wants {
            *is_repeat = self.may_have_run;
        }
        if matches!(way, Way::Here) {
            let owner = self.client.local.as_ref().expect("only an executor has a lease");
            let late = || Outcome::Unknown(format!("it has not ended within {:?}", deadline.within()));
            return deadline.limit(pin!(owner.execute(self.request.clone()))).await.ok_or_else(late);
        }
        let key = match deadline.limit(pin!(self.client.secret.key(self.proof_refused_at.is_some()))).await {
            Some(Ok(key)) => key,
            Some(Err(error)) => return Ok(Err(error)),
            None => return Err(Outcome::Unreachable("the secret could not be read in time".to_owned())),
        };
        let body = Bytes::from(serde_json::to_vec(&self.request).expect("it has no map, and nothing that can fail"));
        if let Way::Test(network) = way {
            let posted = deadline.limit(pin!(network.post(self.key, Secret::proof(&key, &body), body))).await;
            return Box::pin(read(test_response(posted)?, &self.request.id)).await;
        }
        let (Way::There(chosen), Some(course)) = (way, &mut self.course) else {
            unreachable!("a course has chosen it")
        };
        let request = http::Request::post(CALL_PATH)
            .header(header::CONTENT_TYPE, CONTENT_TYPE)
            .header(header::CONTENT_LENGTH, body.len())
            .header(PROOF, Secret::proof(&key, &body))
            .body(Body::new(Full::new(body)))
            .expect("the path and the headers are ASCII");
        let id = &self.request.id;
        Box::pin(course.attempt((chosen, deadline), request, self.may_have_run, |response| read(response, id))).await
    }
}

fn test_response(posted: Option<Posted>) -> Result<http::Response<Body>, Outcome> {
    match posted {
        Some(Posted::Answered(status, body)) => {
            let response = http::Response::builder().status(status).header(header::CONTENT_TYPE, CONTENT_TYPE);
            Ok(response.body(Body::new(Full::new(Bytes::from(body)))).expect("the header is ASCII"))
        }
        Some(Posted::NotSent) => Err(Outcome::Unreachable("the test has not sent the request".to_owned())),
        Some(Posted::Unanswered) | None => Err(Outcome::Unknown("the test has lost the answer".to_owned())),
    }
}

/// M1: only an answer that names the request counts.
async fn read(response: http::Response<Body>, id: &str) -> Result<Result<Answer, Error>, Outcome> {
    let status = response.status();
    if response.headers().get(header::CONTENT_TYPE).is_none_or(|it| !it.as_bytes().starts_with(CONTENT_TYPE.as_bytes()))
    {
        return match status {
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS | StatusCode::MISDIRECTED_REQUEST => {
                Err(Outcome::Unreachable(format!("the owner's server answered {status}")))
            }
            StatusCode::NOT_IMPLEMENTED => Ok(Err(not_served(status))),
            // A proxy or outer middleware may say this after it has passed the request on.
            _ if status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT => {
                Err(Outcome::Unknown(format!("the owner's server answered {status}")))
            }
            _ => Ok(Err(not_served(status))),
        };
    }
    let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await;
    let body = body.map_err(|why| Outcome::Unknown(format!("the answer broke off: {why}")))?.to_bytes();
    match serde_json::from_slice::<Response>(&body) {
        Ok(Response { answers, with }) if answers.as_deref().map_or(with.is_err(), |it| it == id) => {
            Ok(with.map_err(|refusal| Error::from_code(&refusal.code, refusal.message)))
        }
        // A catch-all route has sent the request back.
        _ if serde_json::from_slice::<Request>(&body).is_ok() => Ok(Err(not_served(status))),
        _ if status == StatusCode::SERVICE_UNAVAILABLE => {
            Err(Outcome::Unreachable("the owner has no holder".to_owned()))
        }
        _ if status.is_client_error() => Ok(Err(not_served(status))),
        Ok(_) | Err(_) => Err(Outcome::Unknown(format!("the owner answered {status}, and did not name the call"))),
    }
}

fn not_served(status: StatusCode) -> Error {
    Error::UnknownMethod(format!(
        "the owner serves no calls, and answered {status}: it needs the middleware of Leasehold 0.1.3 or later, \
         and POST {CALL_PATH} must reach that"
    ))
}

impl Call for Attempts<'_> {
    type Way = Way;
    type Answer = Answer;

    /// F2: a call that kills its owner must not go on to kill them all.
    fn repeats_after_unknown(&self) -> u32 {
        match self.request.wants {
            Wants::Call { .. } => 1,
            // A second deletion could remove what a turn has stored after the first.
            Wants::Delivery(_) | Wants::Operation(_) | Wants::Retry { .. } => 0,
            Wants::Query(_) | Wants::Turn => u32::MAX,
        }
    }

    fn locate(&mut self) -> (Target, Result<Way, Outcome>) {
        (self.lease, self.refusal) = (self.client.local.as_ref().and_then(|owner| owner.lease(self.key)), None);
        if let Some(lease) = &self.lease {
            return (Target { shard: Some(ShardId(lease.shard())), owner: None, may_burst: true }, Ok(Way::Here));
        }
        let Some(direct) = self.client.direct() else {
            let unassigned = || Outcome::Unreachable("the test has not assigned its shard".to_owned());
            return (Target::default(), self.client.test_network.get().cloned().map(Way::Test).ok_or_else(unassigned));
        };
        // A shard that is leaving can still be read.
        let takes_leaving =
            matches!(self.request.wants, Wants::Call { holds: true, .. } | Wants::Query(_) | Wants::Turn);
        let (target, chosen) = self.course.get_or_insert_with(|| direct.course(self.key, takes_leaving)).locate();
        (target, chosen.map(Way::There))
    }

    async fn attempt(&mut self, way: Way, deadline: &Deadline) -> Result<Answer, Outcome> {
        self.ask(way, deadline).await?.map_err(|refusal| {
            let (why, is_unknown) = (refusal.to_string(), matches!(refusal, Error::OutcomeUnknown(_)));
            self.refusal = Some(refusal);
            if is_unknown { Outcome::Unknown(why) } else { Outcome::Unreachable(why) }
        })
    }

    fn repeat(&mut self, outcome: &Outcome, history: &History, _: Duration) -> Repeat {
        self.may_have_run = history.may_have_run;
        // U5: the whole service is stopping, and its server would wait for this call until it is killed.
        if self.course.as_ref().is_some_and(Course::finds_nobody)
            && self.client.local.as_ref().is_some_and(|it| it.has_left())
        {
            return Repeat::Never;
        }
        let helps = match &self.refusal {
            None => !matches!(outcome, Outcome::Refused(Refusal::ShardParked { .. } | Refusal::UnknownMethod { .. })),
            Some(Error::Unreachable(_) | Error::OutcomeUnknown(_)) => true,
            Some(Error::BadSecret(_)) => {
                self.proof_refused_at.get_or_insert_with(Instant::now).elapsed() < SECRET_PATIENCE
            }
            // A follower outlasts an owner of an older release.
            Some(Error::UnknownMethod(_)) => self.is_long_poll(),
            // Only an owner that has looked the id up can turn "unknown" into an answer.
            Some(Error::StoreUnavailable(_) | Error::Overloaded(_)) => self.may_have_run,
            Some(_) => false,
        };
        if let (true, None, Some(course)) = (helps, &self.lease, &self.course) {
            course.refresh();
        }
        let is_broken = self.refusal.is_none() && outcome.may_have_run();
        if helps { Repeat::After(if is_broken { PAUSE_AFTER_BREAK } else { Duration::ZERO }) } else { Repeat::Never }
    }

    fn rerouted(&self) -> impl Future<Output = ()> {
        match (&self.lease, &self.course) {
            (Some(lease), _) => lease.over().map(drop).boxed(),
            (None, Some(course)) => course.rerouted().boxed(),
            (None, None) => std::future::pending().boxed(),
        }
    }
}
