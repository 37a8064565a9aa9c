//! The busiest shards and agents of an executor, in bounded memory and with a bounded number of series.

use leasehold_actors::labels::shows_keys;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::{AgentId, ShardId};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::fmt::{self, Display};
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// Calls are counted in windows of this length. The last complete one is shown.
const WINDOW: Duration = Duration::from_secs(15);
/// How many shards, and how many agents, are shown.
const SHOWN: usize = 10;
/// How many of each are counted at once.
const COUNTERS: usize = 1024;

/// Counts calls by shard and by agent.
#[derive(Debug, Default)]
pub struct Busiest(Mutex<Windows>);

#[derive(Debug, Default)]
struct Windows {
    /// When the current window began.
    began: Option<Instant>,
    current: Window,
    /// The last complete window. It is shared, so that a scrape sorts it without the lock that calls take.
    complete: Arc<Window>,
}

#[derive(Debug, Default)]
struct Window {
    shards: HashMap<ShardId, u32>,
    agents: HashMap<AgentId, u32>,
}

impl Busiest {
    /// Counts one call, in amortised constant time.
    pub fn count(&self, shard: ShardId, agent: &AgentId) {
        let current = &mut self.windows().current;
        count(&mut current.shards, &shard);
        if shows_keys() {
            count(&mut current.agents, agent);
        }
    }

    /// Locks the windows, and begins a new one if the current one is over.
    fn windows(&self) -> MutexGuard<'_, Windows> {
        let mut windows = self.0.lock().unwrap_or_else(abort_or_recover);
        let now = Instant::now();

        let end = *windows.began.get_or_insert(now) + WINDOW;
        if now >= end + WINDOW {
            *windows = Windows { began: Some(now), ..Windows::default() };
        } else if now >= end {
            windows.complete = Arc::new(std::mem::take(&mut windows.current));
            windows.began = Some(end);
        }
        windows
    }
}

/// The Misra-Gries summary. Counts are exact for up to [`COUNTERS`] keys; with more keys, each count may be too low, by
/// less than 0.1 % of all calls.
fn count<K: Clone + Eq + Hash>(counts: &mut HashMap<K, u32>, key: &K) {
    if let Some(calls) = counts.get_mut(key) {
        *calls = calls.saturating_add(1);
    } else if counts.len() < COUNTERS {
        counts.insert(key.clone(), 1);
    } else {
        counts.retain(|_, calls| {
            *calls -= 1;
            *calls > 0
        });
    }
}

impl Collector for Busiest {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let window = Arc::clone(&self.windows().complete);
        encode_top(&mut encoder, "busiest_shard_calls_per_second", "shard", &window.shards)?;
        encode_top(&mut encoder, "busiest_agent_calls_per_second", "agent", &window.agents)
    }
}

fn encode_top<K: Display + Ord>(
    encoder: &mut DescriptorEncoder,
    name: &str,
    label: &str,
    counts: &HashMap<K, u32>,
) -> fmt::Result {
    let mut top: Vec<_> = counts.iter().map(|(key, calls)| (Reverse(*calls), key)).collect();
    top.sort_unstable();

    let help = format!("Invocations a second of the {SHOWN} busiest {label}s in the last complete {WINDOW:?}.");
    let mut metric = encoder.encode_descriptor(name, &help, None, MetricType::Gauge)?;
    for (Reverse(calls), key) in top.into_iter().take(SHOWN) {
        metric.encode_family(&[(label, key.to_string())])?.encode_gauge(&(f64::from(calls) / WINDOW.as_secs_f64()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::ExecutorMetrics;
    use prometheus_client::encoding::prometheus_text::encode;
    use prometheus_client::registry::Registry;

    #[tokio::test(start_paused = true)]
    async fn a_hot_agent_is_found_among_many_in_ten_series_and_forgotten_when_it_cools() {
        let mut registry = Registry::default();
        let busiest = ExecutorMetrics::register(&mut registry).busiest;
        let series = |of: &str| {
            let (mut text, name) = (String::new(), format!("leasehold_executor_busiest_{of}_calls_per_second"));
            encode(&mut text, &registry).unwrap();
            text.lines().filter_map(|line| line.strip_prefix(&name).map(str::to_owned)).collect::<Vec<_>>()
        };
        for n in 0..6000 {
            busiest.count(ShardId(n % 50), &AgentId::new(format!("counter/{n}")).unwrap());
            if n >= 3000 && n % 10 == 0 {
                busiest.count(ShardId(77), &AgentId::new("counter/h\"ot").unwrap());
            }
        }
        assert!(busiest.windows().current.agents.len() <= COUNTERS);
        tokio::time::advance(WINDOW).await;
        let (shards, agents) = (series("shard"), series("agent"));
        assert_eq!((shards.len(), agents.len()), (SHOWN, SHOWN));
        let rate = |line: &str, labels: &str| line.strip_prefix(labels).unwrap().trim().parse::<f64>().unwrap();
        assert_eq!(rate(&shards[0], r#"{shard="77"}"#), 20.0);
        assert!((19.5..=20.0).contains(&rate(&agents[0], r#"{agent="counter/h\"ot"}"#)), "{agents:?}");
        tokio::time::advance(WINDOW).await;
        assert!(series("agent").is_empty());
    }
}
