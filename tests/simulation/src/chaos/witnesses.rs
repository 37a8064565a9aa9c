//! Faults that make executors ride through, and changes of the witnesses' settings.

use super::{Chaos, Undo, drain, lease_holders, order};
use crate::cluster::{Cluster, EXECUTORS, MANAGERS};
use crate::storage::Cut;
use crate::witnesses::{Config, SHORT_LEASE};
use rand::Rng;

impl Chaos {
    pub(super) fn trouble_witnesses(&mut self, cluster: &mut Cluster<'_>) {
        let Some(leader) = cluster.world.leader() else { return };
        let executor = EXECUTORS[self.rng.random_range(0..EXECUTORS.len())];
        let (witness, span) = (self.rng.random_range(0..MANAGERS.len()), self.span(SHORT_LEASE / 2, SHORT_LEASE * 3));
        // Nobody can register without a leader. One outage after another would leave no executor to ride through them.
        let may_lose_leader = lease_holders(cluster) > 1;
        match self.rng.random_range(0..14) {
            0 if may_lose_leader => {
                cluster.trace.say(&format!("no manager reaches the store for {span:?}"));
                for host in MANAGERS {
                    cluster.storage.cut(host, Cut::Requests);
                    self.later(cluster, span, Undo::MendStore(host.to_owned()));
                }
            }
            1 | 2 => {
                self.cut(cluster, executor, &[&leader], span);
                drain(cluster, executor.to_owned(), true);
                self.later(cluster, span, Undo::Undrain(executor.to_owned()));
            }
            3 if may_lose_leader => self.cut(cluster, &leader, &EXECUTORS, span),
            4 => cluster.restart(MANAGERS[witness]),
            5 => {
                cluster.trace.say(&format!("what {executor} asks witnesses is held for {span:?}"));
                order(cluster, executor, |orders| orders.extends_late = true);
                self.later(cluster, span, Undo::Extensions(executor.to_owned()));
            }
            6 | 7 if may_lose_leader => {
                let configs = [Config::Off, Config::Usual, Config::Shorter, Config::Longer, Config::Single(witness)];
                configs[self.rng.random_range(0..configs.len())].roll_out(cluster);
            }
            _ => {}
        }
    }
}
