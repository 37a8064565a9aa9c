//! The PostgreSQL commands of docs/operate/backup.md, on a manager's store.

use crate::processes::{Place, free_address, text};
use leasehold_harness::Postgres;
use std::process::{Command, Output};

/// Runs the manual's block that has `program` and the managers' dump.
fn manual(program: &str, place: &Place, server: &Postgres) -> Output {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/operate/backup.md")).unwrap();
    let mut blocks = page.split("```").skip(1).step_by(2);
    let block = blocks.find(|block| block.contains(program) && block.contains("manager.dump")).unwrap();
    let lines: Vec<_> = block.lines().skip(1).collect();
    let script = lines.join("\n").replace("$DATABASE_URL", &server.url());
    Command::new("bash").args(["-ec", &script]).current_dir(place.path()).output().unwrap()
}

#[test]
fn the_manuals_restore_takes_dumps_from_before_and_after_the_first_quota() {
    let (place, server, address) = (Place::new(), Postgres::start(), free_address());
    let start = || {
        let mut manager = place.manager_at(&address, &["--set", &format!("store.url={}", server.url())]);
        manager.address();
        manager
    };
    let succeeded = |output: Output| {
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stdout)
    };
    let quota = |args: &[&str]| succeeded(place.manager(&[&["quota"], args, &["--manager", &address]].concat()));
    let mut manager = start();
    let _executor = place.executor(&address, "executor-1", &[]);
    place.served(&address, 1);
    for has_quota in [false, true] {
        if has_quota {
            quota(&["set", "earlier", "--capacity", "5"]);
        }
        let owners = place.owners(&address);
        succeeded(manual("pg_dump", &place, &server));
        quota(&["set", "later", "--capacity", "5"]);
        manager.terminate();
        assert!(manager.ended().success(), "{}", manager.log());
        server.sql("UPDATE leasehold.shards SET epoch = epoch + 5");
        succeeded(manual("pg_restore", &place, &server));
        manager = start();
        place.served(&address, 1);
        assert_eq!(place.owners(&address), owners);
        let listed = quota(&["list"]);
        assert_eq!((listed.contains("earlier"), listed.contains("later")), (has_quota, false), "{listed}");
    }

    manager.kill();
    let dump = std::fs::File::options().write(true).open(place.path().join("manager.dump")).unwrap();
    dump.set_len(dump.metadata().unwrap().len() - 100).unwrap();
    assert!(!manual("pg_restore", &place, &server).status.success());
    assert_eq!(server.sql("SELECT count(*) FROM leasehold.executors"), "1", "a damaged dump drops nothing");
}
