//! Tables of records, and their stored form.

use leasehold_model::ExecutorId;
use leasehold_model::records::{Record, RecordChanges, Table};
use quickcheck::{Arbitrary, Gen};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Count(u8);

impl Record for Count {
    type Key = ExecutorId;
    const TABLE: &'static str = "counts";
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

#[test]
fn a_table_acts_as_a_map_and_exactly_its_differences_are_written() {
    let mut random = Gen::from_size_and_seed(80, 1);
    let (mut table, mut map, mut stored) = (Table::<Count>::default(), BTreeMap::new(), BTreeMap::new());
    let keys: Vec<_> = (1..=600).map(ExecutorId::from_u128).collect();
    for round in 0..60 {
        let (table_before, map_before) = (table.clone(), map.clone());
        for (key, value) in Vec::<(usize, u8)>::arbitrary(&mut random) {
            let (key, count) = (keys[key % keys.len()], Count(value % 3));
            match value % 5 {
                0 => assert_eq!(table.remove(&key), map.remove(&key)),
                1 => [table.get_mut(&key), map.get_mut(&key)].into_iter().flatten().for_each(|it| it.0 = count.0),
                _ => assert_eq!(table.insert(key, count.clone()), map.insert(key, count.clone()) != Some(count)),
            }
            assert!(table.iter_from(&key).take(3).eq(map.range(key..).take(3)));
        }
        if round % 25 == 24 {
            keys[..400].iter().for_each(|key| assert_eq!(table.remove(key), map.remove(key)));
        }
        assert!(table.iter().eq(&map) && table.len() == map.len() && table_before.iter().eq(&map_before));
        let mut changes = RecordChanges::default();
        changes.add(&table_before, &table);
        assert_eq!(changes.len(), keys.iter().filter(|key| map.get(key) != map_before.get(key)).count());
        changes.apply_to(&mut stored);
        assert_eq!(Table::load(&mut stored.clone()).as_ref(), Ok(&table), "round {round}");
    }
}

#[test]
fn a_damaged_record_is_named_by_its_key() {
    let id = ExecutorId::from_u128(0xabc).to_string();
    for (key, value) in [("x", "1"), (&id, "256"), (&id.to_uppercase(), "1")] {
        let key = format!("counts/{key}");
        let mut stored = BTreeMap::from([(key.clone(), value.to_owned())]);
        assert_eq!(Table::<Count>::load(&mut stored).unwrap_err().key, key);
    }
}
