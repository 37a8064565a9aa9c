//! Load per step and shard: from a file, or synthetic.

use flate2::read::MultiGzDecoder;
use rand::rngs::StdRng;
use rand::seq::index::sample;
use rand::{Rng, SeedableRng};
use rand_distr::Poisson;
use std::io::Read;

const SHARDS: usize = 1024;
const STEPS: usize = 400;
const KEYS: u32 = 100_000;
const CALLS_PER_STEP: f64 = 60_000.0;

/// The calls of each shard in each step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trace {
    /// Each has an entry for every shard.
    pub steps: Vec<Vec<u64>>,
}

impl Trace {
    /// How many shards it has.
    #[must_use]
    pub fn shards(&self) -> usize {
        self.steps.first().map_or(0, Vec::len)
    }

    /// Reads CSV, plain or in gzip: the header `step,0,1,…`, then for each step its number and the calls of each shard.
    ///
    /// # Errors
    /// Names the line and the column that are wrong.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let mut text = String::new();
        let mut source: Box<dyn Read> =
            if bytes.starts_with(&[0x1f, 0x8b]) { Box::new(MultiGzDecoder::new(bytes)) } else { Box::new(bytes) };
        source
            .read_to_string(&mut text)
            .map_err(|error| format!("it is not CSV in UTF-8, plain or in gzip: {error}"))?;
        let mut lines =
            (1..).zip(text.trim_start_matches('\u{feff}').lines()).filter(|(_, line)| !line.trim().is_empty());
        let header = lines.next().map(|(_, line)| line).filter(|line| line.trim_start_matches('"').starts_with("step"));
        let shards = header.map(|line| line.split(',').count() - 1).filter(|shards| (1..=65_536).contains(shards));
        let shards = shards.ok_or("line 1: expected the header step,0,1,… with 1 to 65536 shards")?;
        let step = |(number, line): (usize, &str)| {
            let calls = line.split(',').skip(1).enumerate().map(|(shard, cell)| {
                let wrong = |_| format!("line {number}, shard {shard}: expected a whole number, found {cell:?}");
                cell.trim().trim_matches('"').parse().map_err(wrong)
            });
            let calls: Vec<u64> = calls.collect::<Result<_, _>>()?;
            let found = calls.len();
            (found == shards)
                .then_some(calls)
                .ok_or_else(|| format!("line {number}: expected {shards} shards, found {found}"))
        };
        Ok(Self { steps: lines.map(step).collect::<Result<_, _>>()? })
    }

    /// 100,000 keys with Zipf 0.8 on 1,024 shards, and 60,000 calls in each of 400 steps. `None` for another name than these:
    ///
    /// - `steady`: just that.
    /// - `jump`: every 40 steps, four other shards gain half of an executor's fair share each.
    #[must_use]
    pub fn synthetic(name: &str, executors: usize, seed: u64) -> Option<Self> {
        let extra = match name {
            "steady" => 0.0,
            "jump" => 0.5 / executors as f64,
            _ => return None,
        };
        let (mut random, mut base) = (StdRng::seed_from_u64(seed), vec![0.0; SHARDS]);
        for key in 1..=KEYS {
            base[random.random_range(0..SHARDS)] += f64::from(key).powf(-0.8);
        }
        let (sum, mut hot, mut steps) = (base.iter().sum::<f64>(), Vec::new(), Vec::new());
        for step in 0..STEPS {
            if step % 40 == 0 {
                hot = sample(&mut random, SHARDS, 4).into_vec();
            }
            let mean =
                |shard: usize| CALLS_PER_STEP * (base[shard] / sum + if hot.contains(&shard) { extra } else { 0.0 });
            let calls = |shard| Poisson::new(mean(shard)).map_or(0, |calls| random.sample(calls) as u64);
            steps.push((0..SHARDS).map(calls).collect());
        }
        Some(Self { steps })
    }
}
