//! What a [`StateStore`](crate::StateStore) must do that keeps records.

use super::cluster::{Fixture, draft, load, open};
use crate::cluster::Transaction;
use leasehold_model::records::RecordChanges;
use std::collections::BTreeMap;
use std::ops::Range;

/// Changes that put and delete numbered records, of a table that no manager knows.
#[must_use]
pub fn numbered_records(put: Range<u32>, version: u32, delete: Range<u32>) -> RecordChanges {
    let key = |number| format!("conformance/it's {number}/\u{e9}");
    let mut records = RecordChanges::default();
    records.put = put.map(|number| (key(number), format!(r#"{{"v":{version},"text":"\"\\ 🗺"}}"#))).collect();
    records.delete = delete.map(key).collect();
    records
}

/// Q6: for stores that keep records. It is optional, so the macro runs it only when it is named.
pub async fn records_change_only_with_a_write_and_are_loaded_by_the_next_process(fixture: &dyn Fixture) {
    let mut writes = [
        numbered_records(0..1500, 1, 0..0),
        numbered_records(5..7, 2, 7..8),
        numbered_records(0..0, 0, 0..0),
        numbered_records(1490..1510, 3, 10..1200),
    ];
    writes[1].excludes_older_managers = true;
    writes[3].excludes_older_managers = true;
    let mut expected = BTreeMap::new();
    for (tag, records) in (1..).zip(writes) {
        let opened = open(fixture).await;
        assert!(opened.store.keeps_records());
        let state = load(&opened.store, 64).await;
        assert_eq!(state.stored_records(), expected, "before write {tag}");
        let (write, _) = draft(&state, tag, &[]);
        let write = Transaction { records: records.clone(), ..write };
        opened.store.commit(&write).await.expect("a write");
        assert!(opened.store.outcome(tag).await.expect("an outcome"));
        let counts = (opened.counts)();
        assert_eq!((counts.commits, counts.rows), (1, 1 + records.len() as u64), "the head and what changed");
        let stale = Transaction { tag: 9, records: numbered_records(0..1, 9, 1..2), ..write };
        opened.store.commit(&stale).await.expect_err("a stale revision");
        records.apply_to(&mut expected);
    }
    assert_eq!(load(&open(fixture).await.store, 64).await.stored_records(), expected);
}
