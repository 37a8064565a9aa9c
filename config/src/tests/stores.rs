//! The stores of managers and oplogs, and the archive.

use super::*;

#[test]
fn a_manager_takes_a_postgresql_server_and_its_password_is_never_shown() {
    let url = "postgres://me:secret@db:5432/leasehold?sslmode=require";
    let loaded = load::<ManagerConfig>(&flags(&[&format!("store.url={url}")])).unwrap();
    assert_eq!(loaded.config.store, StorageUrl::Postgres(url.into()));
    assert!(!loaded.config.store.to_string().contains("secret"));
    let shown = loaded.render_show().into_iter().find(|shown| shown.key == "store.url").unwrap();
    assert_eq!(shown.value, "postgres://me:***@db:5432/leasehold?sslmode=require");
    for refused in ["store.url=postgres://", "store.url=mysql://me:secret@db/x"] {
        let told = format!("{:?}", load::<ManagerConfig>(&flags(&[refused])).unwrap_err());
        assert!(told.contains("postgres://USER@HOST") && !told.contains("secret"), "{told}");
    }
}

#[test]
fn oplogs_are_kept_where_several_executors_can_share_them_and_passwords_are_never_shown() {
    let postgres = "postgres://me:secret@db:5432/leasehold";
    let (redis, over_tls) = ("redis://:secret@cache:6379/1", "rediss://me:secret@cache");
    for (url, expected, shown) in [
        (postgres, StorageUrl::Postgres(postgres.into()), "postgres://me:***@db:5432/leasehold"),
        (redis, StorageUrl::Redis(redis.into()), "redis://:***@cache:6379/1"),
        (over_tls, StorageUrl::Redis(over_tls.into()), "rediss://me:***@cache"),
    ] {
        let loaded = load::<ExecutorConfig>(&flags(&[&format!("oplog.url={url}")])).unwrap();
        assert_eq!(loaded.config.oplog.url, expected);
        let value = loaded.render_show().into_iter().find(|shown| shown.key == "oplog.url").unwrap().value;
        assert_eq!(value, shown);
        assert_eq!(loaded.config.oplog.url.to_string(), shown);
        let url = format!("oplog.url={url}");
        let loaded = load::<ExecutorConfig>(&flags(&[&url, "oplog.step_around_after=1s"])).unwrap();
        assert!(
            loaded.warnings.iter().any(|it| it.contains("step_around_after has no effect")),
            "{:?}",
            loaded.warnings
        );
    }
    for refused in [
        "etcd:http://db:2379",
        "redis://",
        "rediss://",
        "rediss://:secret@cache#insecure",
        "redis-sentinel://me:secret@cache",
    ] {
        let told = load::<ExecutorConfig>(&flags(&[&format!("oplog.url={refused}")])).unwrap_err().to_string();
        assert!(told.contains("sqlite:DIR, postgres://") && !told.contains("secret"), "{told}");
    }
    let told = load::<ManagerConfig>(&flags(&["store.url=redis://cache"])).unwrap_err().to_string();
    assert!(told.contains("expected sqlite:PATH, postgres://"), "{told}");
}

#[test]
fn a_file_of_certificates_that_nobody_needs_is_warned_about() {
    let (apps, oplogs) = ("bridge.ca_file=/ca.pem", "oplog.ca_file=/ca.pem");
    for (set, part) in [
        (vec![apps, "bridge.apps=cart=https://10.0.0.1:9"], None),
        (vec![apps, "bridge.apps=cart=http://127.0.0.1:9"], Some("bridge.ca_file has no effect")),
        (vec!["bridge.apps=cart=http://10.0.0.1:9"], Some("travel unencrypted")),
        (vec![oplogs, "oplog.url=rediss://cache"], None),
        (vec![oplogs, "oplog.url=redis://cache"], Some("oplog.ca_file has no effect")),
    ] {
        let warnings = load::<ExecutorConfig>(&flags(&set)).unwrap().warnings;
        let told = warnings.iter().zip(part).all(|(warning, part)| warning.contains(part));
        assert!(told && warnings.len() == usize::from(part.is_some()), "{set:?}: {warnings:?}");
    }
}

#[test]
fn an_archive_is_read_whole_and_by_default_nothing_moves() {
    let archive = |text: &str| from_text::<ExecutorConfig>(text).unwrap().config.oplog.archive;
    let unset = archive("[oplog.archive]\n");
    assert_eq!((unset.to, unset.blobs, unset.after_entries), (ArchiveTo::None, None, 1000));
    let set = archive(
        "[oplog.archive]\nto = \"blobs\"\nurl = \"s3://my-bucket/pre/\"\nendpoint = \"https://s3.example/\"\nregion = \"r-1\"\n\
         credentials_file = \"/c\"\nca_file = \"/d\"\nrequest_timeout = \"3s\"\nafter_entries = 7\nafter_age = \"2h\"\n",
    );
    let storage = set.blobs.unwrap();
    assert_eq!((set.to, set.after_entries, set.after_age), (ArchiveTo::Blobs, 7, Duration::from_secs(7200)));
    assert_eq!(storage.url.to_string(), "s3://my-bucket/pre");
    assert_eq!(storage.endpoint.unwrap().as_str(), "https://s3.example");
    assert_eq!((storage.region.as_deref(), storage.allow_http), (Some("r-1"), false));
    assert_eq!(storage.credentials_file.unwrap(), PathBuf::from("/c"));
    assert_eq!((storage.ca_file.unwrap(), storage.request_timeout), (PathBuf::from("/d"), Duration::from_secs(3)));
}

#[test]
fn an_archive_that_cannot_work_is_refused_with_what_to_do() {
    let s3 = "oplog.archive.url=s3://my-bucket";
    let blobs = "oplog.archive.to=blobs";
    for (set, begin, part) in [
        (vec![blobs], "oplog.archive.url: not set", "file:///FOLDER or s3://BUCKET/PREFIX"),
        (vec![blobs, s3, "oplog.url=memory:"], "oplog.archive.to: blobs", "set oplog.archive.to to list or none"),
        (
            vec![blobs, s3, "oplog.archive.endpoint=http://10.0.0.1:9"],
            "oplog.archive.endpoint: http://10",
            "use https://",
        ),
        (vec!["oplog.archive.to=s3"], "oplog.archive.to: \"s3\"", "one of none, list, blobs"),
        (vec!["oplog.archive.url=data/archive"], "oplog.archive.url: \"data/archive\"", "file:///FOLDER"),
        (vec!["oplog.archive.url=s3://k:secret@b"], "oplog.archive.url: \"s3://k:***@b\"", "s3://BUCKET/PREFIX"),
        (
            vec!["oplog.archive.endpoint=https://k:secret@b"],
            "oplog.archive.endpoint: \"https://k:***@b\"",
            "https://HOST",
        ),
        (vec!["oplog.archive.region=eu west"], "oplog.archive.region", "letters"),
        (vec!["oplog.archive.request_timeout=6m"], "oplog.archive.request_timeout", "100ms to 300s"),
        (vec!["oplog.archive.after_entries=0"], "oplog.archive.after_entries", "1 to 1000000"),
        (vec!["oplog.archive.ephemeral=kv,counter"], "oplog.archive.ephemeral: kv, counter", "set it to list or blobs"),
        (vec!["oplog.archive.to=list", "oplog.archive.ephemeral=kv,kv"], "oplog.archive.ephemeral", "each once"),
        (
            vec!["oplog.archive.to=list", "oplog.archive.ephemeral=k v"],
            "oplog.archive.ephemeral",
            "names of agent types",
        ),
        (vec!["oplog.archiv.url=s3://my-bucket"], "oplog.archiv.url: unknown key", "oplog.archive.url"),
    ] {
        let told = refusal::<ExecutorConfig>(&flags(&set));
        assert!(told.starts_with(begin) && told.contains(part) && !told.contains("secret"), "{begin}, {part}: {told}");
    }
}

#[test]
fn a_list_is_read_to_its_end_however_long_it_may_be() {
    let list = |count: usize| (0..count).map(|n| format!("\"t{n}\"")).collect::<Vec<_>>().join(", ");
    let text = |count| format!("[oplog.archive]\nto = \"list\"\nephemeral = [{}]\n", list(count));
    let read = from_text::<ExecutorConfig>(&text(64)).unwrap().config.oplog.archive.ephemeral;
    assert_eq!((read.len(), read[63].as_str()), (64, "t63"));
    let refused = from_text::<ExecutorConfig>(&text(65)).unwrap_err().to_string();
    assert!(refused.contains("oplog.archive.ephemeral") && refused.contains("up to 64"), "{refused}");
}

#[test]
fn an_archive_that_may_surprise_is_warned_about() {
    let file = "oplog.archive.url=file:///archive";
    let s3 = "oplog.archive.url=s3://my-bucket";
    let blobs = "oplog.archive.to=blobs";
    for (set, parts) in [
        (vec![blobs, file], vec![]),
        (vec![blobs, file, "oplog.url=postgres://me@db/x"], vec!["must be the same one on each of them"]),
        (vec![blobs, file, "oplog.archive.region=r"], vec!["oplog.archive.region has no effect"]),
        (vec![blobs, s3, "oplog.archive.endpoint=http://127.0.0.1:9"], vec![]),
        (
            vec![blobs, s3, "oplog.archive.endpoint=http://10.0.0.1:9", "oplog.archive.allow_http=yes"],
            vec!["entries travel to http://10.0.0.1:9 unencrypted"],
        ),
        (vec![s3, "oplog.archive.to=list"], vec!["oplog.archive.url is only read"]),
        (vec!["oplog.archive.after_age=2h"], vec!["oplog.archive.after_age has no effect"]),
        (vec!["oplog.archive.to=list", "oplog.url=memory:"], vec!["oplog.url is memory"]),
    ] {
        let warnings = load::<ExecutorConfig>(&flags(&set)).unwrap().warnings;
        let told = warnings.iter().zip(&parts).all(|(warning, part)| warning.contains(part));
        assert!(told && warnings.len() == parts.len(), "{set:?}: {warnings:?}");
    }
}
