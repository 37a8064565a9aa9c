//! The second step of an import: compares each object with the stored one, and decides what becomes of it.
//!
//! The running code also reads each state that would be stored, so that a wrong one stops the import before it begins.

use super::digest::{self, Digest, Seen};
use super::import::Rules;
use super::lines::time_text;
use super::reader::{Input, Reader};
use super::report::Report;
use super::{Progress, name, tell, temporary_failed};
use crate::cli::manager::objects::walk::{PAGE, ask_owner};
use crate::cli::status::when;
use crate::cli::{Exit, Failure};
use crate::operator::change;
use crate::operator::namespace::Namespace;
use crate::operator::text::quoted;
use leasehold_objects_calls::Client;
use leasehold_objects_storage::whole::{Content, Head};
use leasehold_objects_storage::{Encoded, Error, ObjectId};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek};
use std::sync::Arc;

/// The most bytes of states that the running code reads at a time. A state that is larger is not read.
const MAX_STATE_BYTES: usize = 768 << 10;
/// The most tasks and timers that are listed of one object.
const MAX_LEFT_OUT: usize = 20;

/// One object to store.
#[derive(Serialize, Deserialize)]
pub(super) struct Step {
    /// The line with its state.
    pub line: u64,
    /// What it replaces. `None` if it is created.
    pub seen: Option<Seen>,
    /// What it is afterwards.
    pub wanted: Digest,
}

/// The steps, in the order of their lines.
pub(super) struct Plan {
    file: File,
    pub creates: u64,
    pub replaces: u64,
}

impl Plan {
    pub fn steps(mut self) -> Result<impl Iterator<Item = Result<Step, Failure>>, Failure> {
        self.file.rewind().map_err(temporary_failed)?;
        let steps = serde_json::Deserializer::from_reader(BufReader::new(self.file)).into_iter();
        Ok(steps.map(|step| step.map_err(|error| temporary_failed(error.into()))))
    }
}

/// An object of the input.
struct Candidate {
    line: u64,
    head: Head,
    /// With and without the work that is left out.
    given: Digest,
    wanted: Digest,
    /// The first of that work, and how much there is.
    left_out: Vec<String>,
    left_out_count: u64,
}

impl Candidate {
    fn read(reader: &mut Reader, head: Head, rules: &Rules) -> Result<Self, Failure> {
        let given = Digest::new(&head);
        let mut object =
            Self { line: reader.line, head, given, wanted: given, left_out: Vec::new(), left_out_count: 0 };

        while let Some(content) = reader.content()? {
            object.given.add(&content);
            if rules.takes(&content) {
                object.wanted.add(&content);
                continue;
            }

            object.left_out_count += 1;
            if let Content::Timer(timer) = content
                && object.left_out.len() < MAX_LEFT_OUT
            {
                let sort = if timer.is_task { "task" } else { "timer" };
                let named = timer.name.map(|name| format!(" named {}", quoted(&name))).unwrap_or_default();
                let due = time_text(timer.at).unwrap_or_default();
                object.left_out.push(format!("the {sort} {}{named}, due at {due}", timer.method));
            }
        }
        Ok(object)
    }

    fn state_bytes(&self) -> usize {
        self.head.state.as_bytes().len()
    }
}

pub(super) struct Planner<'a> {
    pub namespace: &'a Namespace,
    pub owners: &'a Client,
    pub input: &'a Input,
    pub rules: &'a Rules,
    pub report: &'a mut Report,
}

impl Planner<'_> {
    pub async fn run(mut self) -> Result<Plan, Failure> {
        let mut plan = Plan { file: tempfile::tempfile().map_err(temporary_failed)?, creates: 0, replaces: 0 };
        let mut steps = BufWriter::new(plan.file.try_clone().map_err(temporary_failed)?);
        let mut reader = self.input.read()?;
        let mut progress = Progress::new("objects compared");

        let mut next = reader.head()?;
        while next.is_some() {
            let mut batch = Vec::<Candidate>::new();
            let mut bytes = 0;
            while let Some(head) = next.take_if(|head| {
                bytes += head.state.as_bytes().len();
                batch.is_empty() || (batch.len() < PAGE as usize && bytes <= MAX_STATE_BYTES)
            }) {
                batch.push(Candidate::read(&mut reader, head, self.rules)?);
                next = reader.head()?;
                progress.advance();
            }

            for step in self.decide_batch(batch).await? {
                plan.creates += u64::from(step.seen.is_none());
                plan.replaces += u64::from(step.seen.is_some());
                serde_json::to_writer(&mut steps, &step).map_err(|error| temporary_failed(error.into()))?;
            }
        }

        io::Write::flush(&mut steps).map_err(temporary_failed)?;
        Ok(plan)
    }

    /// The steps for `batch`, in the order of their lines.
    async fn decide_batch(&mut self, mut batch: Vec<Candidate>) -> Result<Vec<Step>, Failure> {
        let mut steps = Vec::new();
        batch.sort_by(|one, other| one.head.id.kind.cmp(&other.head.id.kind));

        for of_kind in batch.chunk_by(|one, other| one.head.id.kind == other.head.id.kind) {
            let keys = Vec::from_iter(of_kind.iter().map(|it| Arc::clone(&it.head.id.key)));
            let stored = digest::look(self.namespace, &of_kind[0].head.id.kind, &keys).await?;

            let mut to_store = Vec::new();
            for object in of_kind {
                let seen = stored.iter().find(|it| it.key == object.head.id.key);
                if self.decide(object, seen) {
                    steps.push(Step { line: object.line, seen: seen.cloned(), wanted: object.wanted });
                    to_store.push(object);
                }
            }
            if self.rules.checks_states && !to_store.is_empty() {
                self.check_states(&to_store).await?;
            }
        }

        steps.sort_by_key(|step| step.line);
        Ok(steps)
    }

    /// Whether `object` is to be stored. If objects may be replaced, it shows the change.
    fn decide(&mut self, object: &Candidate, seen: Option<&Seen>) -> bool {
        let id = &object.head.id;
        match seen {
            Some(seen) if seen.digest == object.given || seen.digest == object.wanted => {
                self.report.unchanged += 1;
                return false;
            }
            _ if !self.rules.changed.contains(seen.and_then(|it| it.changed)) => {
                self.report.skip(id, "it has changed since it was selected");
                return false;
            }
            Some(_) if !self.rules.replaces => {
                self.report.skip(id, "it exists, and differs; give --replace to replace it");
                return false;
            }
            Some(seen) => {
                let parts = seen.digest.differences(&object.wanted).join(", ");
                let changed = seen.changed.map(|at| format!("; last changed {}", when(at))).unwrap_or_default();
                tell(&format!("replace {}: it differs in {parts}{changed}", name(id)));
            }
            None if self.rules.replaces => tell(&format!("create {}", name(id))),
            None => {}
        }

        self.report.left_out += object.left_out_count;
        for work in &object.left_out {
            tell(&format!("leave out of {}: {work}", name(id)));
        }
        let unlisted = object.left_out_count - object.left_out.len() as u64;
        if unlisted > 0 {
            tell(&format!("leave out of {}: {unlisted} more", name(id)));
        }
        true
    }

    /// Fails unless the running code can read the states of `objects`, which are of one kind.
    async fn check_states(&self, objects: &[&Candidate]) -> Result<(), Failure> {
        const CURE: &str = "give --unchecked to store it anyway";
        let bad_line = |object: &Candidate, why: &dyn std::fmt::Display| {
            self.input.bad_line(object.line, format!("{}: {why} ({CURE})", name(&object.head.id)))
        };

        match self.read_states(objects).await? {
            Verdict::Readable => return Ok(()),
            Verdict::UnknownKind => return Err(bad_line(objects[0], &"no running release declares this kind")),
            Verdict::Unreadable(_) => {}
        }
        for object in objects {
            if let Verdict::Unreadable(why) = self.read_states(&[object]).await? {
                return Err(bad_line(object, &format!("the running code cannot read its state: {why}")));
            }
        }
        Ok(())
    }

    async fn read_states(&self, objects: &[&Candidate]) -> Result<Verdict, Failure> {
        let mut states = Vec::new();
        for object in objects.iter().filter(|it| it.state_bytes() <= MAX_STATE_BYTES) {
            if let Encoded::Json(json) = &object.head.state {
                states.push(json.to_string());
            }
        }

        let ObjectId { kind, .. } = &objects[0].head.id;
        let states = Arc::<[String]>::from(states);
        let table = self.namespace.routing_table().await?;
        let ask = || self.owners.would_migrate(&table, kind, Arc::clone(&states), self.rules.timeout);
        match ask_owner(ask).await {
            Ok(answers) if answers.is_empty() => {
                Err(Failure::new(Exit::NobodyAnswers, "no executor has a shard; see `shard-manager status`"))
            }
            Ok(answers) if answers.iter().all(Option::is_none) => Ok(Verdict::UnknownKind),
            Ok(_) => Ok(Verdict::Readable),
            Err(Error::InvalidState(why)) => Ok(Verdict::Unreadable(why)),
            Err(error) => Err(change::failure(&format!("the kind {kind}"), "checked", &error)),
        }
    }
}

/// What the running code says of some states.
enum Verdict {
    Readable,
    UnknownKind,
    Unreadable(String),
}
