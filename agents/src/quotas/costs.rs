//! `agents.uses`, checked against the agent types, so that a typing error does not switch a limit off.

use crate::agent_type::{AgentTypes, Decision};
use leasehold_model::InvalidValue;
use leasehold_model::uses::{Cost, QuotaUse};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Stands for every method that has no entry of its own.
const OTHER_METHODS: &str = "*";

/// What one call reserves.
pub type Costs = Arc<[Cost]>;

/// The costs of one agent type's methods.
#[derive(Debug, Default)]
pub struct MethodCosts(BTreeMap<String, Costs>);

impl MethodCosts {
    /// Groups `uses` by agent type. The error names the entry that is wrong.
    pub(crate) fn by_type(uses: &[QuotaUse], types: &AgentTypes) -> Result<BTreeMap<String, Arc<Self>>, String> {
        let mut by_type = BTreeMap::<&str, Self>::new();
        for QuotaUse { target, cost, .. } in uses {
            split(target, types)
                .and_then(|(kind, method)| by_type.entry(kind).or_default().add(method, cost.as_ref()))
                .map_err(|why| format!("{target}: {why}"))?;
        }
        Ok(by_type.into_iter().map(|(kind, costs)| (kind.to_owned(), Arc::new(costs))).collect())
    }

    fn add(&mut self, method: &str, cost: Option<&Cost>) -> Result<(), String> {
        let costs = match (self.0.get(method), cost) {
            (None, _) => cost.into_iter().cloned().collect(),
            (Some(earlier), Some(cost)) if earlier.iter().any(|other| other.resource == cost.resource) => {
                return Err(format!("quota {} is given twice", cost.resource));
            }
            (Some(earlier), Some(cost)) if !earlier.is_empty() => earlier.iter().chain([cost]).cloned().collect(),
            (Some(_), _) => return Err("`none` must be the method's only entry".to_owned()),
        };
        self.0.insert(method.to_owned(), costs);
        Ok(())
    }

    /// What a call of `method` reserves, if anything.
    pub(crate) fn of(&self, method: &str) -> Option<&Costs> {
        self.0.get(method).or_else(|| self.0.get(OTHER_METHODS)).filter(|costs| !costs.is_empty())
    }

    /// Refuses an unlisted method whose name is almost that of a limited one. The methods of a bridged application are
    /// unknown when the executor starts, so a typing error in `agents.uses` can only be found here, at the first call.
    pub(crate) fn check_spelling(&self, kind: &str, method: &str) -> Result<(), InvalidValue> {
        if self.0.contains_key(method) {
            return Ok(());
        }

        let is_alike = |listed: &str| {
            let edits = strsim::osa_distance(&listed.to_ascii_lowercase(), &method.to_ascii_lowercase());
            listed != OTHER_METHODS && edits <= if listed.len() < 8 { 1 } else { 2 }
        };
        let Some((listed, _)) = self.0.iter().find(|(listed, costs)| !costs.is_empty() && is_alike(listed)) else {
            return Ok(());
        };
        let accepted = format!(
            "{listed}, which agents.uses limits; correct whichever is misspelt, or add {kind}.{method}=none to agents.uses"
        );
        Err(InvalidValue::new("method", method, accepted))
    }
}

/// The agent type and the method that `target` names.
fn split<'a>(target: &'a str, types: &'a AgentTypes) -> Result<(&'a str, &'a str), String> {
    let mut readings =
        target.match_indices('.').filter_map(|(at, _)| Some((types.find(&target[..at])?, &target[at + 1..])));
    let Some((kind, method)) = readings.next() else {
        return Err(format!("no such agent type; this executor has {}", types.names().collect::<Vec<_>>().join(", ")));
    };
    if let Some((other, _)) = readings.next() {
        return Err(format!("it may mean agent type {} or {}; rename one of them", kind.name(), other.name()));
    }

    // `decide` changes nothing, so a fresh state can be asked whether the method exists.
    if method != OTHER_METHODS && kind.start("0").decide(method, &Value::Null) == Decision::UnknownMethod {
        return Err(format!("agent type {} has no method {method}", kind.name()));
    }
    Ok((kind.name(), method))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::shipped;

    fn costs(entries: &str) -> Result<BTreeMap<String, Arc<MethodCosts>>, String> {
        let uses: Vec<_> = entries.split(' ').map(|entry| entry.parse().unwrap()).collect();
        MethodCosts::by_type(&uses, &AgentTypes::new(shipped()))
    }

    #[test]
    fn a_misspelt_or_contradictory_entry_is_refused_by_name() {
        for (entries, says) in [
            ("conter.get=a:1", "conter.get: no such agent type; this executor has counter, kv, tally"),
            ("kv.putt=a:1", "kv.putt: agent type kv has no method putt"),
            ("kv.put=a:1 kv.put=a:2", "kv.put: quota a is given twice"),
            ("kv.put=a:1 kv.put=none", "kv.put: `none` must be the method's only entry"),
        ] {
            assert_eq!(costs(entries).unwrap_err(), says);
        }
    }

    #[test]
    fn a_star_covers_the_methods_without_an_entry() {
        let costs = costs("kv.*=a:1 kv.get=none kv.put=b:1 kv.put=c:1").unwrap();
        let counts = ["get", "put", "other"].map(|method| costs["kv"].of(method).map(|costs| costs.len()));
        assert_eq!(counts, [None, Some(2), Some(1)]);
    }
}
