//! Which panics end a process, and what an agent type that panics costs a real executor.
//!
//! A panic hook belongs to a whole process, so each test runs itself again as a child, which plays the program.

use crate::processes::{Place, text, wait_for};
use leasehold::agents::{AgentState, AgentType, AgentTypes, Decision, Unreadable};
use leasehold::cli::{Exit, LogOptions, QUIET, abort_on_panic, abort_on_unsupervised_panic, init_logging};
use leasehold::serve::executor::ExecutorProcess;
use leasehold_actors::supervision::{Kind, catch};
use leasehold_config::{Sources, load};
use leasehold_model::poison::abort_or_recover;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::{env, fs, thread};

/// Set in the child. It holds what the child needs to know.
const CHILD: &str = "SUPERVISION_TEST_CHILD";

/// A command that runs the current test again, with `argument` in [`CHILD`].
fn this_test(argument: &str) -> Command {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", thread::current().name().unwrap(), "--nocapture"]).env(CHILD, argument);
    command
}

/// Runs `program` in a child process.
fn in_child(program: impl FnOnce()) -> Output {
    if env::var_os(CHILD).is_some() {
        program();
        std::process::exit(0);
    }
    this_test("1").output().unwrap()
}

fn assert_aborted(output: &Output, cause: &str) {
    assert_eq!(output.status.signal(), Some(Signal::ABORT.as_raw()), "{}", text(&output.stderr));
    assert!(text(&output.stderr).contains(cause), "{}", text(&output.stderr));
}

#[test]
fn h2_a_panic_outside_an_actor_aborts_also_after_one_was_spared() {
    let output = in_child(|| {
        abort_on_unsupervised_panic("test");
        catch(Kind::Agent, || panic!("an agent's bug")).unwrap_err();
        drop(std::panic::catch_unwind(|| panic!("another bug")));
    });

    assert_aborted(&output, "another bug");
}

#[test]
fn h2_a_panic_on_a_thread_that_an_actor_started_aborts() {
    let output = in_child(|| {
        abort_on_unsupervised_panic("test");
        drop(catch(Kind::Persistence, || thread::spawn(|| panic!("a store's bug")).join()));
    });

    assert_aborted(&output, "a store's bug");
}

#[test]
fn h2_the_released_hook_aborts_also_at_a_panic_in_an_agent() {
    let output = in_child(|| {
        abort_on_panic("test");
        drop(catch(Kind::Agent, || panic!("an agent's bug")));
    });

    assert_aborted(&output, "an agent's bug");
}

#[test]
fn h2_a_lock_that_a_failed_actor_has_poisoned_aborts_at_its_next_use() {
    let output = in_child(|| {
        abort_on_unsupervised_panic("test");
        let shared = Mutex::new(());
        let failed = catch(Kind::Leader, || {
            let _held = shared.lock();
            panic!("a leader's bug");
        });
        println!("survived: {}", failed.unwrap_err());
        drop(shared.lock().unwrap_or_else(abort_or_recover));
    });

    assert!(text(&output.stdout).contains("survived"));
    assert_aborted(&output, "while it held a lock");
}

#[test]
fn h3_a_manager_aborts_at_its_third_failed_leadership_in_a_minute() {
    let place = Place::new();
    let mut command = Command::new(crate::processes::manager_binary());
    command.env("PLANTED_PANICS_FOLDER", place.path());
    let ports = ["--set", "listen.grpc=127.0.0.1:0", "--set", "listen.http=127.0.0.1:0"];
    let mut manager =
        place.begin_as(command, &[&["serve", "--set", "store.url=sqlite:manager.db"], &ports[..]].concat());

    for leaderships in 1..=3 {
        let has_begun = || manager.every("took over the store", "manager").len() == leaderships;
        wait_for("the next leadership", || has_begun().then_some(()));
        fs::write(place.path().join(format!("{}.leader", manager.pid())), "").unwrap();
    }

    assert_eq!(manager.ended().signal(), Some(Signal::ABORT.as_raw()));
    assert!(manager.log().contains("too many leaderships have failed within a minute"));
}

/// Counts its calls. Three keys each make it panic in another place.
struct Brittle;

struct BrittleState {
    key: String,
    count: u64,
}

impl AgentType for Brittle {
    fn name(&self) -> &str {
        "brittle"
    }

    fn start(&self, key: &str) -> Box<dyn AgentState> {
        assert_ne!(key, "in-start", "a bug");
        Box::new(BrittleState { key: key.to_owned(), count: 0 })
    }
}

impl AgentState for BrittleState {
    fn decide(&self, _: &str, _: &Value) -> Decision {
        assert_ne!(self.key, "in-call", "a bug");
        Decision::Append { events: vec![json!(1)], answer: json!(self.count + 1) }
    }

    fn apply(&mut self, _: &Value) -> Result<(), Unreadable> {
        assert_ne!(self.key, "in-replay", "a bug");
        self.count += 1;
        Ok(())
    }

    fn snapshot(&self) -> Vec<u8> {
        self.count.to_string().into_bytes()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), Unreadable> {
        self.count = serde_json::from_slice(snapshot).map_err(|error| Unreadable(error.to_string()))?;
        Ok(())
    }
}

/// The manual's executor program, with the type [`Brittle`].
fn serve_brittle_agents(manager: &str) {
    abort_on_unsupervised_panic("brittle");
    let managers = format!("executor.managers={manager}");
    let settings = [
        &managers,
        "oplog.url=sqlite:oplogs",
        "lease.profile=fast",
        "listen.grpc=127.0.0.1:0",
        "listen.http=127.0.0.1:0",
    ];
    let sources = Sources::of_process(None, settings.map(str::to_owned).into());

    leasehold::runtime::run(async move {
        init_logging(&LogOptions::default(), QUIET)?;
        let types = AgentTypes::new([Arc::new(Brittle) as Arc<dyn AgentType>]);
        ExecutorProcess::from_loaded(&load(&sources)?, types).await?.ended().await;
        Ok(Exit::Failed)
    });
}

struct KilledOnDrop(Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

#[test]
fn an_agent_type_that_panics_on_one_key_costs_the_other_keys_no_call() {
    if let Ok(manager) = env::var(CHILD) {
        return serve_brittle_agents(&manager);
    }

    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let address = manager.address();
    let log = place.path().join("brittle.log");
    let mut command = this_test(&address);
    command.current_dir(place.path()).stdout(Stdio::null()).stderr(fs::File::create(&log).unwrap());
    let mut executor = KilledOnDrop(command.spawn().unwrap());
    place.served(&address, 1);

    let mut healthy_calls = 0;
    thread::scope(|scope| {
        let failing = ["brittle/in-call", "brittle/in-replay", "brittle/in-start"].map(|agent| {
            let call = ["invoke", agent, "add", "--manager", &address];
            let place = &place;
            scope.spawn(move || {
                wait_for("a refusal during the pause", || {
                    let output = place.executor_command(&call);
                    assert!(!output.status.success());
                    text(&output.stderr).contains("keeps failing").then_some(())
                });
            })
        });

        while healthy_calls < 3 || !failing.iter().all(thread::ScopedJoinHandle::is_finished) {
            healthy_calls += 1;
            assert_eq!(place.invoke(&address, "brittle/healthy", "add")["payload"], json!(healthy_calls));
        }
    });

    assert_eq!(executor.0.try_wait().unwrap(), None, "the executor lives");
    let log = fs::read_to_string(log).unwrap();
    assert!(log.contains("an actor failed and is restarted") && log.contains(file!()), "{log}");
}
