//! Finds the listeners that other machines can use without credentials, for the warning at the
//! start and for the status.

use super::demanded_token;
use crate::security::Security;
use crate::security::rules::{Role, Rule};
use std::net::SocketAddr;

/// What a listener lets its callers do, each with the rule that guards it.
type Actions = &'static [(Rule, &'static str)];

/// One sentence for each open listener.
pub(super) fn describe(
    role: Role,
    security: &Security,
    grpc: SocketAddr,
    http: SocketAddr,
    tunnels: Option<SocketAddr>,
) -> Vec<String> {
    const METRICS: (Rule, &str) = (Rule::Client, "read metrics");
    const CALLS: (Rule, &str) = (Rule::Caller, "call and delete agents");
    const OVER_TUNNELS: Actions = &[(Rule::Member, "reach the managers and join as an executor")];
    let (over_grpc, over_http): (Actions, Actions) = match role {
        Role::Manager => (
            &[(Rule::Member, "register as an executor, read the routing table"), (Rule::Admin, "drain executors")],
            &[(Rule::Reader, "look up owners"), METRICS],
        ),
        Role::Executor => (&[(Rule::Member, "list, call and delete agents")], &[METRICS]),
        Role::Gateway => (&[CALLS], &[CALLS, METRICS]),
    };

    let settings = security.settings();
    let is_open = |rule| {
        // Metrics never need a token. So once the operator has set up any security, open metrics cause no warning.
        let needless = rule == Rule::Client && settings.is_set();
        settings.transition || !(needless || settings.require_client_cert || demanded_token(security, rule).is_some())
    };

    let mut listeners = vec![("listen.grpc", grpc, over_grpc), ("listen.http", http, over_http)];
    if let Some(address) = tunnels {
        listeners.push(("tunnels.listen", address, OVER_TUNNELS));
    }

    let mut sentences = Vec::new();
    for (key, address, actions) in listeners {
        let open: Vec<_> = actions.iter().filter(|(rule, _)| is_open(*rule)).map(|(_, action)| *action).collect();
        if !open.is_empty() && !address.ip().to_canonical().is_loopback() {
            sentences.push(format!("{key} = {address} is open: anybody who reaches it can {}", open.join(", ")));
        }
    }
    sentences
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_tunnel_port_is_reported_like_any_listener() {
        let (local, any) = (SocketAddr::from(([127, 0, 0, 1], 7490)), SocketAddr::from(([0, 0, 0, 0], 7492)));
        let open = |tunnels| describe(Role::Gateway, &Security::default(), local, local, Some(tunnels)).concat();
        assert!(open(any).starts_with("tunnels.listen = 0.0.0.0:7492 is open"));
        assert_eq!(open(local), "");
    }
}
