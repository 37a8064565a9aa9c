//! Who chooses a request's key (F9).

use super::*;

const DISTRUST: &str = "route.trust_key_header=false";

impl Cluster {
    /// Every `Leasehold-Key` that the service gets, in either spelling.
    fn keys(&self, target: &str, headers: &str) -> String {
        let mut caller = self.send(&format!("GET {target} HTTP/1.1|Host: a|{headers}"));
        let answer = caller.until("\r\n\r\n");
        assert!(answer.starts_with("HTTP/1.1 200"), "{target} {headers}: {answer}");
        let seen = caller.until("\n.\n").replace('_', "-");
        Vec::from_iter(seen.lines().filter_map(|line| line.strip_prefix("leasehold-key: "))).join(",")
    }
}

#[test]
fn f9_a_callers_key_header_is_dropped_unless_it_is_trusted() {
    for way in [Way::Direct, Way::Tunnel, Way::Relay] {
        let cluster = Cluster::start(way, &["route.key=path:/carts/{key}", "route.keyless=any", DISTRUST]);
        for header in ["Leasehold-Key: dave", "Leasehold-Key: alice|Leasehold-Key: dave", "Leasehold_Key: dave"] {
            assert_eq!(cluster.keys("/carts/alice", header), "alice", "{way:?} {header}");
            assert_eq!(cluster.keys("/login", header), "", "{way:?} {header}");
        }
        assert!(cluster.processes.iter().all(|it| !it.log().contains("trust_key_header")));
    }
}

#[test]
fn a11_with_route_key_only_the_listed_places_count() {
    for way in [Way::Direct, Way::Tunnel, Way::Relay] {
        let cluster = Cluster::start(way, &["route.key=path:/visits/{key}"]);
        assert_eq!(cluster.keys("/visits/mallory", "Leasehold-Key: alice"), "mallory", "{way:?}");
    }
}

#[test]
fn a11_header_names_with_underscores_are_dropped_unless_the_operator_lets_them_pass() {
    for (settings, arrives) in [(&[][..], false), (&["route.underscores_in_headers=pass"], true)] {
        let cluster = Cluster::start(Way::Direct, settings);
        let (_, seen) = cluster.heads("GET / HTTP/1.1|Host: a|Leasehold-Key: k|X_Auth_User: admin");
        assert_eq!(seen.contains("x_auth_user: admin"), arrives, "{seen}");
    }
}

#[test]
fn f9_a_listed_key_header_counts_at_its_place_in_the_list() {
    let cluster = Cluster::start(Way::Direct, &["route.key=header:X-Tenant,header:Leasehold-Key"]);
    assert_eq!(cluster.keys("/", "X-Tenant: alice|Leasehold-Key: dave"), "alice");
    assert_eq!(cluster.keys("/", "Leasehold-Key: dave"), "dave");
}

#[test]
fn f9_an_untrusted_key_header_counts_at_no_port_and_for_no_probe() {
    let tunnels = free_address();
    let mut cluster = Cluster::start_at(Way::Tunnel, &tunnels, &["route.key=path:/carts/{key}"]);
    let keyless =
        |cluster: &Cluster, path| cluster.send(&format!("GET {path} HTTP/1.1|Host: a|Leasehold-Key: dave")).until("\n");
    assert_eq!(cluster.keys("/carts/alice", "Leasehold-Key: dave"), "alice");
    assert!(keyless(&cluster, "/other").starts_with("HTTP/1.1 404"));
    cluster.send("GET /livez HTTP/1.1|Host: a|Leasehold-Key: dave").until("\nok\n");
    cluster.http = tunnels;
    let as_relayed = format!("Leasehold-Key: dave|Leasehold-Executor: {}", cluster.service.id());
    for headers in ["Leasehold-Key: dave", &as_relayed] {
        assert_eq!(cluster.keys("/carts/alice", headers), "alice", "{headers}");
    }
    assert!(keyless(&cluster, "/other").starts_with("HTTP/1.1 400"));
}

#[test]
fn f9_an_emptied_cookie_parameter_or_header_is_no_key() {
    let cluster =
        Cluster::start(Way::Direct, &["route.key=header:X-Tenant,query:room,cookie:sid", "route.keyless=any"]);
    for header in ["Cookie: sid=", "Cookie: a=b; sid=\"\"", "X-Tenant:", "Leasehold-Key:"] {
        assert_eq!(cluster.keys("/login?room=", header), "", "{header}");
    }
    assert_eq!(cluster.keys("/?room=", "Leasehold-Key:|X-Tenant:|Cookie: sid=alice"), "alice");
}
