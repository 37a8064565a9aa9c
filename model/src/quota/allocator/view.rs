//! What the allocator shows to operators.

use super::{Allocator, Context, Pool, UserId};
use crate::ids::InvalidValue;
use crate::leader::millis;
use crate::quota::{HolderStatus, Kind, ResourceName, ResourceStatus, sum};
use crate::state::ClusterState;
use crate::time::Tick;

impl Allocator {
    /// Every resource that is not removed, without the list of who holds it.
    pub fn list(&self, now: Tick, state: &ClusterState) -> Vec<ResourceStatus> {
        let all = self.pools.iter().map(|(name, pool)| self.status(&self.times.context(now, state, name), pool));
        all.filter(|status| !status.removed).map(|status| ResourceStatus { holders: Vec::new(), ..status }).collect()
    }

    /// One resource, with the executors and callers that hold it.
    pub fn explain(
        &self,
        now: Tick,
        state: &ClusterState,
        name: &ResourceName,
    ) -> Result<ResourceStatus, InvalidValue> {
        let pool = self.pools.get(name).ok_or_else(|| state.quotas().unknown(name))?;
        let context = self.times.context(now, state, name);
        let mut status = self.status(&context, pool);
        status.reservations = self.callers[name].list(&context);
        status.holders.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(status)
    }

    fn holders(&self, context: &Context<'_>, pool: &Pool) -> Vec<HolderStatus> {
        let live = context.state.executors().filter(|(id, _)| pool.knows(*id)).map(|(id, row)| {
            let mut status = HolderStatus::empty(id, row.name.clone());
            match pool {
                Pool::Counted(pool) => pool.users[&id].describe(context, &mut status),
                Pool::Rate(pool) => pool.users[&UserId::Executor(id)].describe(context, &mut status),
            }
            status
        });
        let gone = self.linger_ends.iter().filter(|((of, _), _)| of == context.name).map(|((_, lingering), end)| {
            HolderStatus {
                held: lingering.slots,
                lingers_ms: Some(millis(end.since(context.now))),
                ..HolderStatus::empty(lingering.executor, lingering.name.clone())
            }
        });
        live.chain(gone).filter(|it| it.held > 0 || it.spent > 0 || it.waiting > 0).collect()
    }

    fn status(&self, context: &Context<'_>, pool: &Pool) -> ResourceStatus {
        let resource = context.resource;
        let holders = self.holders(context, pool);
        let total = |of: fn(&HolderStatus) -> u64| sum(holders.iter().map(of));

        // A rate's tokens are spent when they are reserved.
        let reserved = if resource.definition.limit.kind() == Kind::Rate { 0 } else { context.reserved() };
        let debt = if let Pool::Rate(pool) = pool { pool.debt(context.now) } else { 0 };
        let held = sum([total(|it| it.held), reserved]);
        let spent = sum([resource.spent, total(|it| it.spent)]);
        let out = sum([held, spent, resource.written_off]);
        ResourceStatus {
            name: context.name.clone(),
            definition: resource.definition,
            removed: resource.removed,
            free: match pool {
                Pool::Counted(_) => resource.free(out),
                Pool::Rate(pool) => pool.bucket.all_tokens(context.now),
            },
            held,
            in_use: sum([total(|it| it.in_use), reserved]),
            reserved,
            spent,
            written_off: resource.written_off,
            deficit: sum([out.saturating_sub(resource.definition.limit.most_at_once()), debt]),
            waiting: sum([total(|it| it.waiting), self.callers[context.name].demand(context.now).total]),
            renews_in_ms: context.period_left().map(millis),
            holders,
            reservations: Vec::new(),
        }
    }
}
