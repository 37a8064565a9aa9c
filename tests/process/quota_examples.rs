//! The three examples of docs/ownership/quotas.md through a rolling restart of every process.
//! The called server is the judge.

use crate::processes::{PATIENCE, Process, free_address, wait_for};
use crate::quota_kit::{exchange, wait_out_the_months_end};
use crate::replicas::{Replicas, list};
use axum::extract::{Path, State};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const MANUAL: &str = include_str!("../../docs/ownership/quotas.md");
const JOBS: &str = "/v1/quotas/jobs/reservations";

/// What the called server has seen.
#[derive(Default)]
struct Notes {
    adds: Mutex<Vec<Instant>>,
    drafts: AtomicUsize,
    running: AtomicUsize,
    most_running: AtomicUsize,
    jobs: AtomicUsize,
}

async fn called(State(notes): State<Arc<Notes>>, Path(path): Path<String>) -> String {
    if path.ends_with("/add") {
        notes.adds.lock().unwrap().push(Instant::now());
    } else if path.ends_with("/draft") {
        notes.drafts.fetch_add(1, SeqCst);
        return json!({"answer": "…", "used": {"tokens": 1200}}).to_string();
    } else if path == "begin" {
        notes.most_running.fetch_max(notes.running.fetch_add(1, SeqCst) + 1, SeqCst);
    } else {
        notes.running.fetch_sub(1, SeqCst);
        notes.jobs.fetch_add(1, SeqCst);
    }
    json!({"answer": 1}).to_string()
}

/// Callers, with a balancer that tries the other gateway when one gives no answer.
struct Callers {
    gateways: [String; 2],
    server: String,
    keys: AtomicUsize,
    stop: AtomicBool,
}

impl Callers {
    fn send(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        let key = self.keys.fetch_add(1, SeqCst);
        let mut gateways = self.gateways.iter().cycle().skip(key % 2);
        let head = format!("{method} {path} HTTP/1.1\r\nidempotency-key: {key}\r\nleasehold-timeout: 50s");
        wait_for("a gateway's answer", || exchange(gateways.next()?, &head, body))
    }

    fn repeat(&self, mut call: impl FnMut()) {
        let began = Instant::now();
        while !self.stop.load(SeqCst) && began.elapsed() < PATIENCE * 3 {
            call();
        }
    }

    fn job(&self, work: impl FnOnce()) {
        let (status, reservation) = self.send("POST", JOBS, r#"{"amount": 1, "ttl": "10m"}"#);
        assert_eq!(status, 201, "{reservation}");
        exchange(&self.server, "POST /begin HTTP/1.1", "").unwrap();
        work();
        exchange(&self.server, "POST /end HTTP/1.1", "").unwrap();
        let closed = self.send("DELETE", &format!("{JOBS}/{}", reservation["id"].as_str().unwrap()), "");
        assert_eq!(closed.0, 204, "{closed:?}");
    }

    fn draft(&self) -> (u16, Value) {
        self.send("POST", &format!("/v1/agents/writer/{}/draft", self.keys.load(SeqCst)), "")
    }
}

/// Ends the callers' loops, also when the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

/// Two managers on etcd, two executors and two gateways, configured as the manual says.
struct Cluster {
    replicas: Replicas,
    managers: String,
    gateways: [String; 2],
}

impl Cluster {
    fn configure(server: &str) -> Self {
        let replicas = Replicas::new();
        let blocks = MANUAL.split("```toml\n").skip(1).filter_map(|block| block.split("```").next());
        let quotas: String = blocks.filter(|block| block.starts_with("[quota.")).collect();
        std::fs::write(replicas.place.path().join("manager.toml"), quotas).unwrap();
        let uses = ["cart.add=openai:1", "writer.draft=tokens:2000"];
        assert!(uses.iter().all(|entry| MANUAL.contains(&format!("uses = [{entry:?}]"))));
        let executor =
            format!("[bridge]\napps = ['cart=http://{server}', 'writer=http://{server}']\n[agents]\nuses = {uses:?}");
        std::fs::write(replicas.place.path().join("executor.toml"), executor).unwrap();
        Self { replicas, managers: String::new(), gateways: [free_address(), free_address()] }
    }

    fn start_all(&mut self) -> Vec<Process> {
        let managers = self.replicas.managers(2, &["--config", "manager.toml"]);
        self.managers = list(&managers);
        let command = MANUAL.lines().find_map(|line| line.strip_prefix("$ shard-manager quota set jobs ")).unwrap();
        self.ask(&["quota", "set", "jobs"].into_iter().chain(command.split(' ')).collect::<Vec<_>>());
        let all = managers.into_iter().map(|it| it.process).chain((2..6).map(|number| self.start(number))).collect();
        self.replicas.place.served(&self.managers, 2);
        all
    }

    fn start(&self, number: usize) -> Process {
        let (place, managers) = (&self.replicas.place, self.managers.as_str());
        let (process, ready) = match number {
            0 | 1 => (
                self.replicas.begin(managers.split(',').nth(number).unwrap(), &["--config", "manager.toml"]),
                "serving",
            ),
            2 | 3 => {
                let options = ["--config", "executor.toml", "--set", "lease.profile=lan"];
                (place.executor(managers, &format!("e{number}"), &options), "lease live")
            }
            _ => {
                let http = &self.gateways[number - 4];
                (place.begin(&["route", "--manager", managers, "--grpc", "127.0.0.1:0", "--http", http]), "routing")
            }
        };
        process.wait_for_log(ready);
        wait_for("both managers in the queue", || (self.replicas.queue().len() == 2).then_some(()));
        process
    }

    fn ask(&self, command: &[&str]) -> Value {
        let output = self.replicas.place.manager(&[command, &["--json", "--manager", &self.managers]].concat());
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }
}

#[test]
fn the_manuals_three_quotas_hold_through_a_rolling_restart_of_every_process() {
    wait_out_the_months_end();
    let (runtime, notes) = (tokio::runtime::Runtime::new().unwrap(), Arc::new(Notes::default()));
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let server = listener.local_addr().unwrap().to_string();
    let routes = axum::Router::new().route("/{*path}", axum::routing::post(called)).with_state(Arc::clone(&notes));
    runtime.spawn(axum::serve(listener, routes).into_future());
    let (began, mut cluster) = (Instant::now(), Cluster::configure(&server));
    let mut processes = cluster.start_all();
    let callers = &Callers { gateways: cluster.gateways.clone(), server, keys: 0.into(), stop: false.into() };
    let progress = || (notes.adds.lock().unwrap().len(), notes.jobs.load(SeqCst));

    std::thread::scope(|scope| {
        let _stop = Stop(&callers.stop);
        for _ in 0..17 {
            scope.spawn(|| callers.job(|| callers.repeat(|| std::thread::sleep(Duration::from_millis(20)))));
        }
        wait_for("the jobs that outlast every restart", || (notes.running.load(SeqCst) == 17).then_some(()));
        for cart in 0..8 {
            scope.spawn(|| callers.repeat(|| callers.job(|| std::thread::sleep(Duration::from_millis(100)))));
            let add = move || callers.send("POST", &format!("/v1/agents/cart/{cart}/add"), "");
            scope.spawn(move || callers.repeat(|| assert_eq!(add(), (200, json!(1)))));
        }
        wait_for("the burst and all slots in use", || {
            (progress().0 > 100 && notes.most_running.load(SeqCst) >= 20).then_some(())
        });
        for (number, process) in processes.iter_mut().enumerate() {
            assert!(number % 2 == 1 || callers.draft().0 == 200);
            process.terminate();
            assert!(process.ended().success());
            *process = cluster.start(number);
            cluster.replicas.place.served(&cluster.managers, 2);
            let before = progress();
            wait_for("calls and jobs to go on", || {
                Some(progress()).filter(|now| now.0 > before.0 + 3 && now.1 > before.1 + 3)
            });
        }
    });

    for (calls, at) in (1..).zip(notes.adds.lock().unwrap().iter()) {
        assert!(f64::from(calls) <= 100.0 + 10.0 * (*at - began).as_secs_f64(), "{calls} calls in {:?}", *at - began);
    }
    assert_eq!(
        (notes.most_running.load(SeqCst), &cluster.ask(&["quota", "explain", "jobs"])["free"]),
        (20, &json!(20))
    );
    let (status, refused) = callers.draft();
    assert_eq!(
        json!([status, refused["used"], refused["limit"], notes.drafts.load(SeqCst)]),
        json!([429, "3600", "5000", 3])
    );
}
