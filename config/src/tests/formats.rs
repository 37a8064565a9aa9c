//! Configurations as people and other programs write them.

use super::*;

#[test]
fn toml_booleans_are_yes_and_no() {
    for allowed in [true, false] {
        let text = format!("[oplog.archive]\nurl = 's3://bucket/x'\nallow_http = {allowed}\n");
        let archive = from_text::<ExecutorConfig>(&text).unwrap().config.oplog.archive;
        assert_eq!(archive.blobs.unwrap().allow_http, allowed);
    }
}

#[test]
fn a_file_in_utf16_is_read() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "\u{feff}[cluster]\r\nname = 'shop'\r\n";
    fs::write(&file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    let loaded = load::<ManagerConfig>(&Sources { file: Some(file.path().into()), ..Sources::default() });
    assert_eq!(loaded.unwrap().config.cluster.as_str(), "shop");
}

#[test]
fn a_whole_number_may_be_written_as_a_float() {
    let read =
        |number: &str| from_text::<ManagerConfig>(&format!("cluster.shard_count = {number}")).map(|it| it.config);
    for number in ["1000.0", "1e+03"] {
        assert_eq!(read(number).unwrap(), read("1000").unwrap());
    }
    for number in ["1000.5", "-1000.0", "nan", "inf"] {
        assert!(read(number).is_err(), "{number}");
    }
}

#[test]
fn a_cluster_name_that_is_no_folder_name_is_refused_with_a_blob_archive() {
    for name in ["cluster.name=.", "cluster.name=.."] {
        assert!(load::<ExecutorConfig>(&flags(&[name])).is_ok());
        let refused = refusal::<ExecutorConfig>(&flags(&[name, "oplog.archive.url=file:///archive"]));
        assert!(refused.starts_with("cluster.name: ") && refused.contains("oplog.archive.url"), "{refused}");
    }
}
