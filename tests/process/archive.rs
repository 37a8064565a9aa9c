//! Archives of real executors: in a folder and in S3-compatible storage, refused and away.

use crate::processes::{Place, Process, executor_binary, manager_binary, text, wait_for};
use leasehold_harness::{Postgres, Redis, S3};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Files below `folder` that are chunks.
fn chunks(folder: &Path) -> usize {
    let Ok(entries) = fs::read_dir(folder) else { return 0 };
    let count = |entry: fs::DirEntry| {
        let path = entry.path();
        if path.is_dir() { chunks(&path) } else { usize::from(path.extension().is_some_and(|ext| ext == "chunk")) }
    };
    entries.filter_map(Result::ok).map(count).sum()
}

fn settings(list: &[&str]) -> Vec<String> {
    list.iter().flat_map(|setting| ["--set".to_owned(), (*setting).to_owned()]).collect()
}

fn executor(place: &Place, manager: &str, name: &str, list: &[&str]) -> Process {
    let more = settings(list);
    place.executor(manager, name, &more.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Moves soon: all but one entry.
const SOON: [&str; 3] = ["oplog.archive.to=blobs", "oplog.archive.after_entries=1", "oplog.snapshot_every=1000000"];

/// An agent with ten entries and a key of the first of them.
fn filled(place: &Place, manager: &str) {
    for number in 0..10 {
        let key = format!("key-{number}");
        let args = ["invoke", "--manager", manager, "counter/a", "increment", "--idempotency-key", &key];
        let output = place.executor_command(&args);
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
}

fn again(place: &Place, manager: &str) -> String {
    let args = ["invoke", "--manager", manager, "counter/a", "increment", "--idempotency-key", "key-0"];
    let output = place.executor_command(&args);
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stdout).trim().to_owned()
}

/// Spec "Layers": the next owner replays what another one moved, and answers a repeated call from there.
#[test]
fn an_agent_whose_entries_are_in_a_folder_is_recovered_from_there_by_the_next_owner() {
    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let address = manager.address();
    let url = format!("oplog.archive.url=file://{}/archive", place.path().display());
    let list = [SOON.as_slice(), &[&url]].concat();
    let mut first = executor(&place, &address, "executor-1", &list);
    place.served(&address, 1);
    filled(&place, &address);
    let archive = place.path().join("archive");
    wait_for("chunks in the archive", || (chunks(&archive) > 0).then_some(()));
    first.kill();
    let _second = executor(&place, &address, "executor-2", &list);
    assert_eq!(place.invoke(&address, "counter/a", "increment")["payload"], serde_json::json!({"value": 11}));
    assert_eq!(again(&place, &address), r#"{"value":1}"#);
    let dump = |list: &[&str]| {
        let more = settings(list);
        let args = ["oplog", "dump", "counter/a", "--set", "oplog.url=sqlite:oplogs"].into_iter();
        place.executor_command(&args.chain(more.iter().map(String::as_str)).collect::<Vec<_>>())
    };
    let (all, lost) = (dump(&[&url]), dump(&[]));
    assert_eq!(text(&all.stdout).lines().count(), 11, "{}", text(&all.stderr));
    assert_eq!(lost.status.code(), Some(1), "{}", text(&lost.stderr));
    assert!(text(&lost.stdout).contains("which was not named: set oplog.archive.url"), "{}", text(&lost.stdout));
}

/// Ephemeral agents on `oplogs`: what they append stands in the archive alone, and the next owner answers from there.
fn an_ephemeral_agent_lives_in_the_archive_alone(oplogs: &str) {
    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let address = manager.address();
    let (oplogs, url) =
        (format!("oplog.url={oplogs}"), format!("oplog.archive.url=file://{}/archive", place.path().display()));
    let list = ["oplog.archive.to=blobs", "oplog.archive.ephemeral=counter", &url, &oplogs];
    let mut first = executor(&place, &address, "executor-1", &list);
    place.served(&address, 1);
    filled(&place, &address);
    let archive = place.path().join("archive");
    assert!(chunks(&archive) >= 10, "each append is a chunk of its own");
    first.kill();
    let _second = executor(&place, &address, "executor-2", &list);
    assert_eq!(place.invoke(&address, "counter/a", "increment")["payload"], serde_json::json!({"value": 11}));
    assert_eq!(again(&place, &address), r#"{"value":1}"#);
    let oplog = |command: &str, list: &[&str]| {
        let more = settings(list);
        let args = ["oplog", command].into_iter().chain(more.iter().map(String::as_str));
        place.executor_command(&args.collect::<Vec<_>>())
    };
    let checked = oplog("check", &[&oplogs, &url]);
    assert!(checked.status.success(), "{}{}", text(&checked.stdout), text(&checked.stderr));
    let lost = oplog("check", &[&oplogs]);
    assert_eq!(lost.status.code(), Some(75), "without the archive nothing of it can be read: {}", text(&lost.stdout));
}

#[test]
fn an_ephemeral_agent_lives_in_the_archive_alone_with_oplogs_in_sqlite() {
    an_ephemeral_agent_lives_in_the_archive_alone("sqlite:oplogs");
}

#[test]
fn an_ephemeral_agent_lives_in_the_archive_alone_with_oplogs_in_postgresql() {
    an_ephemeral_agent_lives_in_the_archive_alone(&Postgres::start().url());
}

#[test]
fn an_ephemeral_agent_lives_in_the_archive_alone_with_oplogs_in_redis() {
    an_ephemeral_agent_lives_in_the_archive_alone(&Redis::start().url());
}

/// What is where the archive was.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mount {
    Empty,
    Absent,
}

/// An empty folder where objects are listed is a mount that is missing: neither a command nor an executor that restarts takes it for the archive.
fn an_archive_that_is_not_mounted_is_not_begun_anew(oplogs: &str, mount: Mount) {
    let place = Place::new();
    let mut manager = place.manager_with(&[]);
    let address = manager.address();
    let (archive, away) = (place.path().join("archive"), place.path().join("away"));
    let (oplogs, url) = (format!("oplog.url={oplogs}"), format!("oplog.archive.url=file://{}", archive.display()));
    let list = ["oplog.archive.to=blobs", "oplog.archive.ephemeral=counter", &url, &oplogs];
    let mut first = executor(&place, &address, "executor-1", &list);
    place.served(&address, 1);
    filled(&place, &address);
    fs::rename(&archive, &away).unwrap();
    if mount == Mount::Empty {
        fs::create_dir(&archive).unwrap();
    }
    let more = settings(&[&oplogs, &url]);
    for command in ["stats", "check"] {
        let args = ["oplog", command].into_iter().chain(more.iter().map(String::as_str));
        let told = place.executor_command(&args.collect::<Vec<_>>());
        assert!(command == "stats" || told.status.code() == Some(75), "{}{}", text(&told.stdout), text(&told.stderr));
    }
    first.kill();
    let second = executor(&place, &address, "executor-2", &list);
    place.served(&address, 1);
    let args = ["invoke", "--manager", &address, "counter/b", "increment", "--timeout", "8s"];
    let refused = place.executor_command(&args);
    assert!(!refused.status.success(), "it was acknowledged: {}", text(&refused.stdout));
    second.wait_for_log("leasehold-archive is not there");
    match mount {
        Mount::Empty => fs::remove_dir(&archive).expect("nothing was written under the mount"),
        Mount::Absent => assert!(!archive.exists(), "no folder was made"),
    }
    fs::rename(&away, &archive).unwrap();
    assert_eq!(place.invoke(&address, "counter/a", "increment")["payload"], serde_json::json!({"value": 11}));
}

#[test]
fn an_archive_below_a_mount_that_is_missing_is_not_begun_anew() {
    an_archive_that_is_not_mounted_is_not_begun_anew("sqlite:oplogs", Mount::Absent);
}

#[test]
fn an_archive_that_is_not_mounted_is_not_begun_anew_with_oplogs_in_sqlite() {
    an_archive_that_is_not_mounted_is_not_begun_anew("sqlite:oplogs", Mount::Empty);
}

#[test]
fn an_archive_that_is_not_mounted_is_not_begun_anew_with_oplogs_in_postgresql() {
    an_archive_that_is_not_mounted_is_not_begun_anew(&Postgres::start().url(), Mount::Empty);
}

#[test]
fn an_archive_that_is_not_mounted_is_not_begun_anew_with_oplogs_in_redis() {
    an_archive_that_is_not_mounted_is_not_begun_anew(&Redis::start().url(), Mount::Empty);
}

/// A name that is wrong is told before anything is opened.
#[test]
fn ephemeral_agents_of_a_type_that_is_not_there_end_the_start_with_78() {
    let place = Place::new();
    let list = ["oplog.archive.to=list", "oplog.archive.ephemeral=counter,contour"];
    let mut executor = executor(&place, "127.0.0.1:1", "executor-1", &list);
    let (ended, log) = (executor.ended(), executor.log());
    assert_eq!(ended.code(), Some(78), "{log}");
    let said = "oplog.archive.ephemeral: this executor has no agent type \\\"contour\\\"; it has counter, kv, tally";
    assert!(log.contains(said) || log.contains(&said.replace('\\', "")), "{log}");
}

/// For `LD_PRELOAD`: whoever looks at something below a folder `hanging`, or opens it, waits for ever, and leaves a file `hangs` to tell.
const HANGING: &str = r#"
#define _GNU_SOURCE
#include <fcntl.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>
struct statx;
static void hang(const char *path) {
    if (!strstr(path, "/hanging/")) return;
    syscall(SYS_close, syscall(SYS_openat, AT_FDCWD, "hangs", O_CREAT | O_WRONLY, 0600));
    for (;;) pause();
}
int statx(int at, const char *path, int flags, unsigned int mask, struct statx *found) {
    hang(path);
    return syscall(SYS_statx, at, path, flags, mask, found);
}
int open64(const char *path, int flags, ...) {
    hang(path);
    __builtin_va_list more;
    __builtin_va_start(more, flags);
    unsigned int mode = flags & O_CREAT ? __builtin_va_arg(more, unsigned int) : 0;
    __builtin_va_end(more);
    return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}
int open(const char *path, int flags, ...) __attribute__((alias("open64")));
"#;

/// Makes a library of [`HANGING`].
fn hanging(place: &Place) -> PathBuf {
    let at = |name| place.path().join(name);
    fs::write(at("hanging.c"), HANGING).unwrap();
    let mut cc = Command::new("cc");
    assert!(cc.args(["-shared", "-fPIC", "-o"]).args([at("hanging.so"), at("hanging.c")]).status().unwrap().success());
    at("hanging.so")
}

/// R37, case 24: whoever waits for a mount whose server is away hears SIGTERM all the same.
#[test]
fn a_process_whose_store_hangs_as_it_starts_ends_with_0_when_it_is_told_to() {
    let place = Place::new();
    let library = hanging(&place);
    let store = place.path().join("hanging/store");
    fs::create_dir_all(store.join("oplogs")).unwrap();
    for (binary, url, said) in [
        (executor_binary(), "oplog.url=sqlite:STORE/oplogs", "stopped before it registered"),
        (manager_binary(), "store.url=sqlite:STORE/manager.db", "stopped before it led"),
    ] {
        let url = url.replace("STORE", &store.display().to_string());
        let list = settings(&["listen.grpc=127.0.0.1:0", "listen.http=127.0.0.1:0", &url]);
        let mut command = Command::new(binary);
        command.env("LD_PRELOAD", &library);
        let args: Vec<_> = ["serve"].into_iter().chain(list.iter().map(String::as_str)).collect();
        let mut process = place.begin_as(command, &args);
        wait_for("its store to hang", || fs::remove_file(place.path().join("hangs")).ok());
        process.terminate();
        assert_eq!(process.ended().code(), Some(0));
        assert!(process.log().contains(said));
    }
}

/// As on a network mount whose server is away. The calls that hang must not keep the process from ending either.
#[test]
fn an_archive_that_hangs_is_away_and_keeps_no_executor_from_its_start_or_its_end() {
    let place = Place::new();
    let library = hanging(&place);
    let at = |name| place.path().join(name);
    let url = format!("oplog.archive.url=file://{}", at("hanging/archive").display());
    let list = [
        "executor.managers=127.0.0.1:1",
        "executor.registration_patience=1s",
        "lease.duration=3s",
        "lease.call_deadline_floor=500ms",
        "listen.grpc=127.0.0.1:0",
        "listen.http=127.0.0.1:0",
        "oplog.url=sqlite:oplogs",
        "oplog.archive.to=blobs",
        "oplog.archive.request_timeout=500ms",
        &url,
    ];
    let mut command = Command::new("timeout");
    command.args(["-s", "KILL", "30", executor_binary(), "serve"]).args(settings(&list)).current_dir(place.path());
    let output = command.env("LD_PRELOAD", library).output().unwrap();
    let told = text(&output.stderr);
    assert_eq!(output.status.code(), Some(69), "it went on to look for its manager: {told}");
    let named = format!("file://{}", at("hanging/archive").display());
    assert!(told.contains("the archive cannot be used now") && told.contains(&named), "{told}");
}

/// A key in a file, never in a log; the storage goes away and comes back under a running executor.
#[test]
fn an_archive_on_s3_may_be_away_at_the_start_and_later() {
    let place = Place::new();
    let mut server = S3::start();
    let keys = format!("[default]\naws_access_key_id = {}\naws_secret_access_key = {}\n", S3::KEY, S3::SECRET);
    fs::write(place.path().join("keys"), keys).unwrap();
    let mut manager = place.manager_with(&[]);
    let address = manager.address();
    let endpoint = format!("oplog.archive.endpoint={}", server.endpoint());
    let more = [
        "oplog.archive.url=s3://bucket/some",
        &endpoint,
        "oplog.archive.credentials_file=keys",
        "oplog.archive.request_timeout=500ms",
    ];
    let list = [SOON.as_slice(), &more].concat();
    server.stop();
    let mut first = executor(&place, &address, "executor-1", &list);
    first.logged("the archive cannot be used now: entries stay where they are until it can be", "error");
    place.served(&address, 1);
    filled(&place, &address);
    server.start_again();
    first.kill();
    let mut second = executor(&place, &address, "executor-2", &list);
    assert_eq!(place.invoke(&address, "counter/a", "increment")["payload"], serde_json::json!({"value": 11}));
    wait_for("chunks in the bucket", || (!server.keys().is_empty()).then_some(()));
    assert!(server.keys().iter().all(|key| key.starts_with("some/leasehold/")), "{:?}", server.keys());
    server.stop();
    let output = place.executor_command(&["invoke", "--manager", &address, "counter/a", "increment"]);
    assert!(output.status.success(), "what is in memory is written: {}", text(&output.stderr));
    server.start_again();
    second.kill();
    let third = executor(&place, &address, "executor-3", &list);
    assert_eq!(again(&place, &address), r#"{"value":1}"#);
    for log in [first.log(), second.log(), third.log()] {
        assert!(!log.contains(S3::SECRET), "{log}");
    }
}

/// Spec "Backends": combinations that cannot work are refused at start.
#[test]
fn an_archive_that_cannot_work_ends_the_start_with_78_and_what_to_do() {
    let place = Place::new();
    let server = S3::start();
    let keys = |id: &str| format!("aws_access_key_id = {id}\naws_secret_access_key = {}\n", S3::SECRET);
    fs::write(place.path().join("keys"), keys(S3::KEY)).unwrap();
    fs::write(place.path().join("nobody"), keys("nobody")).unwrap();
    fs::write(place.path().join("file"), "").unwrap();
    let endpoint = format!("oplog.archive.endpoint={}", server.endpoint());
    let below = format!("oplog.archive.url=file://{}/file/archive", place.path().display());
    let credentials = |name: &str| format!("oplog.archive.credentials_file={name}");
    let (right, nobody, absent) = (credentials("keys"), credentials("nobody"), credentials("./absent"));
    let bucket = "oplog.archive.url=s3://bucket/some";
    for (list, parts) in [
        (vec![], ["oplog.archive.url: not set", "file:///FOLDER or s3://BUCKET/PREFIX"]),
        (vec![bucket, "oplog.url=memory:"], ["oplog.archive.to", "set oplog.archive.to to list or none"]),
        (vec![below.as_str()], ["oplog.archive.url = file://", "or one that can be made"]),
        (vec![bucket, &endpoint, &nobody], ["InvalidAccessKeyId", "correct the credentials, which are from nobody"]),
        (vec![bucket, &endpoint, &absent], ["./absent cannot be read", "oplog.archive.credentials_file"]),
        (vec!["oplog.archive.url=s3://missing", &endpoint, &right], ["NoSuchBucket", "there is no bucket missing"]),
    ] {
        let list = [&["oplog.archive.to=blobs"], list.as_slice()].concat();
        let mut executor = executor(&place, "127.0.0.1:1", "executor-1", &list);
        let (ended, log) = (executor.ended(), executor.log());
        assert_eq!(ended.code(), Some(78), "{list:?}: {log}");
        assert!(parts.iter().all(|part| log.contains(part)), "{list:?}: {log}");
        assert!(!log.contains(S3::SECRET), "{log}");
    }
}
