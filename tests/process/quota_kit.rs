//! A cluster with one quota, `api`, and a bridged application whose requests the test answers by hand.

use crate::processes::{PATIENCE, Place, Process, free_address, wait_for};
use crate::replicas::{Replica, Replicas, list};
use chrono::{Datelike, TimeDelta, Utc};
use leasehold_harness::Etcd;
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread::{JoinHandle, spawn};

pub const RESERVATIONS: &str = "/v1/quotas/api/reservations";
const MANAGER_CONFIG: &[&str] = &["--config", "manager.toml"];

/// In the last 50 s of a month, waits for the next one. A monthly budget must not renew in the middle of a test.
pub fn wait_out_the_months_end() {
    wait_for("the next month", || {
        let now = Utc::now();
        ((now + TimeDelta::seconds(50)).month() == now.month()).then_some(())
    });
}

/// The first line and the JSON body of an HTTP request or response. `None` if the peer has left.
fn read_message(stream: &TcpStream) -> Option<(String, Value)> {
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut reader = BufReader::new(stream);
    let head: Vec<_> = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).ok()?;
    let body = if body.is_empty() { Value::Null } else { serde_json::from_slice(&body).unwrap() };
    Some((head.into_iter().next()?, body))
}

fn message(first_line: &str, body: &str) -> String {
    format!("{first_line}\r\nhost: a\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// Sends a request and returns the answer's status and body. `None` if nobody listens or answers.
pub fn exchange(address: &str, head: &str, body: &str) -> Option<(u16, Value)> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.write_all(message(head, body).as_bytes()).ok()?;
    read_message(&stream).map(|(line, body)| (line[9..12].parse().unwrap(), body))
}

/// A request that has reached the application.
pub struct AppRequest {
    pub line: String,
    pub question: Value,
    stream: TcpStream,
}

impl AppRequest {
    pub fn answer(self, body: &str) {
        self.respond(200, body);
    }

    pub fn respond(mut self, status: u16, body: &str) {
        // The executor may have cancelled it.
        drop(self.stream.write_all(message(&format!("HTTP/1.1 {status} Status"), body).as_bytes()));
    }
}

/// A leader and its standbys.
pub struct ManagersOnEtcd {
    replicas: Vec<Replica>,
    _etcd: Etcd,
}

impl ManagersOnEtcd {
    /// Waits until one of them leads, and returns its index.
    pub fn wait_for_leader(&self) -> usize {
        wait_for("a leader", || self.replicas.iter().position(Replica::leads))
    }

    /// Ends the leader with SIGKILL, so that it neither resigns nor stores anything more.
    pub fn kill_leader(&mut self) {
        let leader = self.wait_for_leader();
        self.replicas.remove(leader).process.kill();
    }
}

/// `M` is the one manager on SQLite, or [`ManagersOnEtcd`].
pub struct QuotaCluster<M = Process> {
    /// The addresses of the managers, as a list.
    pub address: String,
    pub manager: M,
    /// `e0` and `e1`.
    pub executors: [Process; 2],
    _gateway: Process,
    pub gateway_http: String,
    app: TcpListener,
    pub place: Place,
}

impl QuotaCluster {
    /// `quota` is the body of `[quota.api]`. Each call of `job.run` reserves `amount`.
    pub fn start(lease: &str, quota: &str, amount: u64) -> Self {
        let place = Place::new();
        write_manager_config(&place, lease, quota);

        let address = free_address();
        let manager = start_manager(&place, &address);
        Self::start_around(manager, address, place, amount)
    }

    /// Ends each process with `end` and starts it again, one by one.
    pub fn restart_all(&mut self, end: fn(&mut Process)) {
        for (number, executor) in self.executors.iter_mut().enumerate() {
            end(executor);
            *executor = start_executor(&self.place, &self.address, number);
            executor.wait_for_log("lease live");
        }
        end(&mut self.manager);
        self.manager = start_manager(&self.place, &self.address);
        self.place.served(&self.address, 2);
    }
}

impl QuotaCluster<ManagersOnEtcd> {
    /// Like [`QuotaCluster::start`], with a leader and two standbys. The executors' leases outlast any takeover.
    pub fn start_on_etcd(quota: &str, amount: u64) -> Self {
        let on_etcd = Replicas::new();
        write_manager_config(&on_etcd.place, "60s", quota);

        let replicas = on_etcd.managers(3, MANAGER_CONFIG);
        let address = list(&replicas);
        let managers = ManagersOnEtcd { replicas, _etcd: on_etcd.store };
        Self::start_around(managers, address, on_etcd.place, amount)
    }
}

impl<M> QuotaCluster<M> {
    /// Adds the application, the executors and the gateway to the running `manager`.
    fn start_around(manager: M, address: String, place: Place, amount: u64) -> Self {
        let app = TcpListener::bind("127.0.0.1:0").unwrap();
        app.set_nonblocking(true).unwrap();

        let url = format!("http://{}", app.local_addr().unwrap());
        let executor =
            format!("[bridge]\napps = ['job={url}']\ntimeout = '60s'\n[agents]\nuses = ['job.run=api:{amount}']");
        std::fs::write(place.path().join("executor.toml"), executor).unwrap();

        let executors = [0, 1].map(|number| start_executor(&place, &address, number));
        let mut gateway = place.gateway(&address);
        place.served(&address, 2);
        Self {
            address,
            manager,
            executors,
            gateway_http: gateway.logged("routing", "http"),
            _gateway: gateway,
            app,
            place,
        }
    }

    /// Sends a request to the gateway. The thread ends with the answer's status and body.
    pub fn begin(&self, method: &str, path: &str, body: &str) -> JoinHandle<(u16, Value)> {
        let mut stream = TcpStream::connect(&self.gateway_http).unwrap();
        stream.write_all(message(&format!("{method} {path} HTTP/1.1"), body).as_bytes()).unwrap();
        spawn(move || {
            let answer = read_message(&stream).map(|(line, body)| (line[9..12].parse().unwrap(), body));
            answer.unwrap_or_default()
        })
    }

    pub fn send(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        self.begin(method, path, body).join().unwrap()
    }

    pub fn run(&self, agent: &str) -> JoinHandle<(u16, Value)> {
        self.begin("POST", &format!("/v1/agents/{agent}/run"), "")
    }

    pub fn owner_of(&self, key: &str) -> String {
        wait_for("an owner", || {
            let found = self.send("GET", &format!("/v1/where/{key}"), "").1;
            found["owner"]["name"].as_str().filter(|_| found["state"] == "owned").map(str::to_owned)
        })
    }

    pub fn agent_on(&self, executor: &str) -> String {
        let mut agents = (0..).map(|number| format!("job/{number}"));
        wait_for("an agent there", || agents.next().filter(|agent| self.owner_of(agent) == executor))
    }

    /// The application's next request, if one has come.
    pub fn try_request(&self) -> Option<AppRequest> {
        let stream = self.app.accept().ok()?.0;
        read_message(&stream).map(|(line, question)| AppRequest { line, question, stream })
    }

    pub fn request(&self) -> AppRequest {
        wait_for("a request at the application", || self.try_request())
    }

    /// Answers every request until `calls` have ended. Returns the number of requests, and the calls' answers.
    pub fn serve(&self, calls: Vec<JoinHandle<(u16, Value)>>) -> (usize, Vec<(u16, Value)>) {
        let mut requests = 0;
        wait_for("the calls to end", || {
            while let Some(request) = self.try_request() {
                request.answer(r#"{"answer": 1, "entries": []}"#);
                requests += 1;
            }
            calls.iter().all(JoinHandle::is_finished).then_some(())
        });
        (requests, calls.into_iter().map(|call| call.join().unwrap()).collect())
    }

    pub fn explain(&self) -> Value {
        let output = self.place.manager(&["quota", "explain", "api", "--json", "--manager", &self.address]);
        serde_json::from_slice(&output.stdout).unwrap()
    }
}

fn write_manager_config(place: &Place, lease: &str, quota: &str) {
    let config = format!("[lease]\nduration = '{lease}'\n[quota.api]\n{quota}");
    std::fs::write(place.path().join("manager.toml"), config).unwrap();
}

fn start_manager(place: &Place, address: &str) -> Process {
    let mut manager = place.manager_at(address, MANAGER_CONFIG);
    manager.address();
    manager
}

fn start_executor(place: &Place, manager: &str, number: usize) -> Process {
    place.executor(manager, &format!("e{number}"), &["--config", "executor.toml"])
}
