//! Collects the list of a cluster's agents. All executors are asked at the same time, each for all of its shards.

use futures::future::try_join_all;
use leasehold_model::agents::{ListedAgent, MAX_PAGE, ShardsPage, ShardsQuery};
use leasehold_model::error::CallError;
use leasehold_model::message::RoutingTable;
use leasehold_model::{Address, ExecutorId, ShardId};
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Debug, Serialize)]
pub(super) struct Listed {
    pub agent: String,
    pub shard: u32,
    /// Empty while the shard is between owners.
    pub executor: String,
    pub standing: &'static str,
}

/// What `agents` prints.
#[derive(Debug, Serialize)]
pub(super) struct List {
    pub agents: Vec<Listed>,
    /// Whether there may be more.
    pub more: bool,
}

/// Lists the agents that `wanted` names. Its limit may exceed one page. `dial` returns a function that asks one
/// executor for a page.
///
/// # Errors
/// The executor or shard for which the request has failed, and the error.
pub(super) async fn list<Ask>(
    routes: &RoutingTable,
    wanted: &ShardsQuery,
    dial: impl Fn(&Address, ExecutorId) -> Ask,
) -> Result<List, (String, CallError)>
where
    Ask: AsyncFn(ShardsQuery) -> Result<ShardsPage, CallError>,
{
    let owner = |shard| routes.owner(shard).map(|(owner, _)| owner);
    // Executors share their store, so any of them can list a shard that is between owners.
    let anybody = (0..).take(routes.routes.len()).map(ShardId).find_map(owner).or(routes.owners.first());
    let mut shares = BTreeMap::<_, Vec<_>>::new();
    for &shard in &wanted.shards {
        let nobody = || (format!("shard {shard}"), CallError::unreachable("no executor owns a shard"));
        let asked = owner(shard).or(anybody).ok_or_else(nobody)?;
        shares.entry((&asked.name, &asked.address, asked.executor)).or_default().push(shard);
    }

    let shares = shares.into_iter().map(async |((name, address, executor), shards)| {
        // `after` applies only to the first of the wanted shards.
        let after = if shards.first() == wanted.shards.first() { wanted.after.clone() } else { None };
        let share = pages(ShardsQuery { shards, after, limit: wanted.limit }, dial(address, executor)).await;
        share.map_err(|error| (format!("executor {name} at {address}"), error))
    });
    let (shares, unfinished): (Vec<_>, Vec<_>) = try_join_all(shares).await?.into_iter().unzip();

    let mut agents: Vec<_> = shares.into_iter().flatten().collect();
    // The sort is stable, and each shard's agents are in order.
    agents.sort_by_key(|(shard, _)| *shard);
    let more = unfinished.contains(&true) || agents.len() > wanted.limit as usize;
    let agents = agents.into_iter().take(wanted.limit as usize).map(|(shard, listed)| Listed {
        agent: listed.agent.into(),
        shard: shard.0,
        executor: owner(shard).map(|owner| owner.name.to_string()).unwrap_or_default(),
        standing: listed.standing.as_str(),
    });
    Ok(List { agents: agents.collect(), more })
}

/// Asks one executor for agents, page by page. `left` is the part of the query that is not answered yet. Returns the
/// agents, and whether there may be more.
async fn pages(
    mut left: ShardsQuery,
    ask: impl AsyncFn(ShardsQuery) -> Result<ShardsPage, CallError>,
) -> Result<(Vec<(ShardId, ListedAgent)>, bool), CallError> {
    let mut agents = Vec::new();
    while left.limit > 0 && !left.shards.is_empty() {
        let page = ask(ShardsQuery { limit: left.limit.min(MAX_PAGE), ..left.clone() }).await?;

        // The next page begins with the first unfinished shard, after the last agent that was listed of it.
        left.shards.drain(..left.shards.len().min(page.finished as usize));
        let last = page.agents.last().filter(|(shard, _)| left.shards.first() == Some(shard));
        left.after = last.map(|(_, listed)| listed.agent.clone());
        left.limit = left.limit.saturating_sub(u32::try_from(page.agents.len()).unwrap_or(u32::MAX));
        agents.extend(page.agents);
    }
    Ok((agents, !left.shards.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_model::agents::AgentStanding;
    use leasehold_model::message::{Owner, Route};
    use leasehold_model::{AgentId, ClusterName, ExecutorName, ManagerId, Revision, ShardEpoch};
    use std::cell::Cell;

    /// Six shards: two executors own two each, and two are between owners.
    fn routes() -> RoutingTable {
        let owner = |number: u8| Owner {
            executor: ExecutorId::from_u128(number.into()),
            name: ExecutorName::new(format!("e{number}")).unwrap(),
            address: Address::new(format!("e{number}:1")).unwrap(),
        };
        let owned = |at| Route::Owned(at, ShardEpoch::owned(1).unwrap());
        RoutingTable {
            cluster: ClusterName::new("c").unwrap(),
            manager: ManagerId::from_u128(1),
            revision: Revision(1),
            owners: vec![owner(1), owner(2)],
            routes: vec![owned(0), owned(1), Route::Unassigned, Route::Releasing(1), owned(1), owned(0)],
        }
    }

    /// The list of a cluster with `each` agents in every shard, and the number of calls that it took.
    async fn listed(each: u32, limit: u32) -> (List, u32) {
        let calls = Cell::new(0);
        let ask = async |query: ShardsQuery| {
            calls.set(calls.get() + 1);
            let id = |number| AgentId::new(format!("a/{number:04}")).unwrap();
            let all = query.shards.iter().flat_map(|shard| (0..each).map(move |number| (*shard, id(number))));
            let rest = all.filter(|(shard, id)| (*shard, Some(id)) > (query.shards[0], query.after.as_ref()));
            let mut rest = rest.map(|(shard, agent)| (shard, ListedAgent { agent, standing: AgentStanding::Idle }));
            let agents = rest.by_ref().take(query.limit as usize).collect();
            let next = rest.next().map(|(shard, _)| shard);
            let finished = query.shards.iter().take_while(|shard| Some(**shard) != next).count();
            Ok(ShardsPage { agents, finished: finished.try_into().unwrap() })
        };
        let wanted = ShardsQuery { shards: (0..6).map(ShardId).collect(), after: None, limit };
        (list(&routes(), &wanted, |_, _| &ask).await.unwrap(), calls.get())
    }

    #[tokio::test]
    async fn each_executor_is_asked_once_and_a_shard_between_owners_is_listed_without_waiting() {
        let (list, calls) = listed(1, 1000).await;
        let executors: Vec<_> = list.agents.iter().map(|listed| listed.executor.as_str()).collect();
        assert_eq!((executors, calls, list.more), (vec!["e1", "e2", "", "", "e2", "e1"], 2, false));
    }

    #[tokio::test]
    async fn a_long_list_goes_on_where_each_page_ended_and_stops_at_its_limit() {
        for (each, limit, more) in [(500, 3000, false), (700, 9000, false), (700, 1500, true)] {
            let (list, _) = listed(each, limit).await;
            let all = (0..6).flat_map(|shard| (0..each).map(move |number| (shard, format!("a/{number:04}"))));
            assert_eq!(list.more, more);
            assert!(
                list.agents.into_iter().map(|it| (it.shard, it.agent)).eq(all.take(limit as usize)),
                "{each} {limit}"
            );
        }
    }
}
