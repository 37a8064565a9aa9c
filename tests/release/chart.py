"""`make trial NAME=chart`: a real API server accepts the chart and the plain manifests. tests/release/kubernetes runs their pods."""

import json
import os
import re
import secrets
import shlex
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from release.support import main
from testbed.checks import expect, refused, say
from testbed.commands import run
from testbed.pages import block
from testbed.paths import ROOT, VERSION
from testbed.waiting import eventually

CHART = ROOT / "deploy/helm"
EXAMPLE = ROOT / "deploy/kubernetes/example/visits.yaml"
MANUAL = "docs/deploy/kubernetes.md"
# Istio's ambient mode carries all traffic between the pods of its mesh through this port.
MESH_PORT = 15008
UNITS = (ROOT / "deploy/up/deployment.yaml", ROOT / "deploy/up/statefulset.yaml")
# Turns on what the shipped values leave off.
OPTIONS = {
    "ipv6": True,
    "gateway": {"tunnels": {"enabled": True}},
    "image": {"pullSecrets": [{"name": "registry"}]},
    "secrets": {"store": "store"},
    "storage": {"className": "local"},
    "networkPolicy": {"members": [{"podSelector": {}}], "monitoring": [{"namespaceSelector": {}}]},
    "executor": {"drainSeconds": 0, "pod": {"nodeSelector": {"a": "b"}}, "sidecars": [{"name": "app", "image": "app"}]},
}


def start_api_server(check):
    folder, token = check.folder, secrets.token_hex()
    os.environ["KUBECONFIG"] = str(folder / "kubeconfig")
    (folder / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    run("openssl", "genrsa", "-out", folder / "accounts.key", "2048")
    check.start("etcd", f"--data-dir={folder}/etcd")
    check.start(
        "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--cert-dir={folder}", "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=198.18.0.0/24",
        f"--token-auth-file={folder}/tokens.csv", "--authorization-mode=RBAC", "--service-account-issuer=test",
        f"--service-account-key-file={folder}/accounts.key", f"--service-account-signing-key-file={folder}/accounts.key",
    )  # fmt: skip
    server = ("--server=https://127.0.0.1:6443", f"--certificate-authority={folder}/apiserver.crt")
    run("kubectl", "config", "set-cluster", "test", *server)
    run("kubectl", "config", "set-credentials", "test", f"--token={token}")
    run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=test")
    run("kubectl", "config", "use-context", "test")
    eventually(lambda: run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/warn=restricted"))


def render(*options, stdin=""):
    return run("helm", "template", "leasehold", CHART, *options, stdin=stdin)


def validate(manifests, *options):
    return run("kubectl", "apply", "--dry-run=server", "--validate=strict", "--filename=-", *options, stdin=manifests)


def check_callers() -> None:
    say("an exposed gateway accepts any source, unless callers are listed; null admits nobody")
    office = [{"ipBlock": {"cidr": "192.0.2.0/24"}}]
    cases: list[tuple[str, object, object]] = [
        ("ClusterIP", {}, [[{"podSelector": {}}]]),
        ("LoadBalancer", {}, ["any"]),
        ("NodePort", {}, ["any"]),
        ("LoadBalancer", {"callers": office}, [office]),
        ("LoadBalancer", {"callers": []}, []),
        ("LoadBalancer", {"callers": None}, []),
        ("ClusterIP", {"callers": None}, []),
    ]
    for service_type, policy, expected in cases:
        values = json.dumps({"gateway": {"serviceType": service_type}, "networkPolicy": policy})
        manifests = render("--values=-", "--show-only=templates/policies.yaml", stdin=values)
        items = json.loads(validate(manifests, "--output=json"))["items"]
        gateway = [item for item in items if item["metadata"]["name"] == "leasehold-gateway"]
        rules = [rule for item in gateway for rule in item["spec"].get("ingress", [])]
        sources = [rule.get("from", "any") for rule in rules if any(it["port"] == "http" for it in rule["ports"])]
        expect(sources == expected, f"{values}: HTTP is open to {sources}")


def check_stop() -> None:
    say("an executor drains itself, without a hook or the admin token, and has the time for it")
    cases: list[tuple[object, list[str], int]] = [
        ({}, ["60s"], 95),
        ({"executor": {"drainSeconds": 0}}, ["0s"], 35),
        ({"executor": {"drainSeconds": 7200}}, ["3600s"], 7235),
    ]
    for values, expected, seconds in cases:
        manifests = render("--values=-", "--show-only=templates/executor.yaml", stdin=json.dumps(values))
        found = re.findall(r'__STOP_DRAIN, value: "(\w+)"', manifests)
        expect(found == expected, f"{values}: executor.stop_drain is {found}")
        expect(f"terminationGracePeriodSeconds: {seconds}\n" in manifests, f"{values}: a pod does not get {seconds} s")
        expect("preStop" not in manifests and "admin" not in manifests, f"{values}: a hook or the admin token")


def layout(name, values=None):
    """The objects of a shipped values file with more values on top, by kind and name."""
    return objects(render(f"--values={CHART}/values-{name}.yaml", "--values=-", stdin=json.dumps(values or {})))


def objects(manifests):
    return {f"{item['kind']}/{item['metadata']['name']}": item for item in filter(None, yaml.safe_load_all(manifests))}


def manager_config(config):
    return {"manager": {"config": config}}


def check_standbys() -> None:
    say("standbys on PostgreSQL redirect, spread and roll as those on etcd do")

    def managers(name, values=None):
        found = layout(name, values)
        workload = found["StatefulSet/leasehold-manager"]
        [container] = workload["spec"]["template"]["spec"]["containers"]
        settings = {variable["name"]: variable.get("value") for variable in container.pop("env")}
        leadership = [settings.get(f"LEASEHOLD__LEADERSHIP__{key}") for key in ("STANDBY_GRPC", "ADDRESS")]
        return leadership, workload, found["PodDisruptionBudget/leasehold-manager"]

    on_etcd = managers("etcd")
    expect(on_etcd[0] == ["redirect", "$(POD_IP):7470"], f"on etcd: {on_etcd[0]}")
    for name, config in [
        ("postgres-ha", {}),
        ("service", {}),
        ("postgres-ha", {"leadership.standbys": "yes"}),
        ("postgres-ha", {"store.url": "$(URL)"}),
    ]:
        found = managers(name, manager_config(config))
        expect(found == on_etcd, f"{name} with {config}: {found}")
    leadership, workload, _ = managers("postgres")
    expect((leadership, workload["spec"]["replicas"]) == ([None, None], 1), "values-postgres.yaml has an election")


def admits(policy, workload, port):
    """Whether a network policy lets the workload's pods reach a port."""
    labels = workload["spec"]["template"]["metadata"]["labels"].items()
    peers = [peer for rule in policy["spec"]["ingress"] if {"port": port} in rule["ports"] for peer in rule["from"]]
    return any(peer["podSelector"].get("matchLabels", {}).items() <= labels for peer in peers)


def check_service() -> None:
    say("the layout for a service has no executors, and its policies and the example's fit together")
    validate(EXAMPLE.read_text(), "--warnings-as-errors")
    chart, example = layout("service"), objects(EXAMPLE.read_text())
    expect(not [name for name in chart if "executor" in name or "Volume" in name], f"it has {list(chart)}")
    visits, managers = example["Deployment/visits"], "NetworkPolicy/leasehold-manager"
    expect(admits(chart[managers], visits, "grpc"), "the example cannot reach the managers")
    expect(not admits(layout("postgres-ha")[managers], visits, "grpc"), "managers admit the example without being asked")
    policy = example["NetworkPolicy/visits"]
    expect(admits(policy, chart["Deployment/leasehold-gateway"], "http"), "gateways cannot reach the example")
    expect(not admits(policy, chart["StatefulSet/leasehold-manager"], "http"), "the example admits more than gateways")
    for way_in in ({"networkPolicy": {"enabled": False}}, {"gateway": {"tunnels": {"enabled": True}}}):
        validate(render("--set=executor.enabled=false", "--values=-", stdin=json.dumps(way_in)))


def manager_environment(chart, pod):
    """The variables of a manager's pod in the namespace `shop`. As in the kubelet, one can use only earlier ones."""
    [container] = chart["StatefulSet/leasehold-manager"]["spec"]["template"]["spec"]["containers"]
    found, fields = {}, {"metadata.name": pod, "metadata.namespace": "shop", "status.podIP": "192.0.2.1"}
    for variable in container["env"]:
        if "value" in variable:
            found[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda it: found.get(it[1], it[0]), variable["value"])
        elif field := variable["valueFrom"].get("fieldRef"):
            found[variable["name"]] = fields[field["fieldPath"]]
    return found


def check_witness_addresses() -> None:
    say("each witness advertises its listed address, which leads to its pod alone, ready or not")
    for name, values, count, demotion in [
        ("service-ha", {}, 3, None),
        ("service-ha", manager_config({"leadership.demotion_time": ""}), 3, ""),
        ("service-ha", {"ipv6": True, "manager": {"replicas": 1, "demotionTime": "1m"}}, 1, "1m"),
        ("etcd", {"manager": {"replicas": 5, "witnesses": True}}, 5, None),
    ]:
        chart, pods = layout(name, values), [f"leasehold-manager-{index}" for index in range(count)]
        validate(yaml.safe_dump_all(chart.values()), "--warnings-as-errors")
        listed = [f"{pod}.shop.svc:7470" for pod in pods]
        for pod, address in zip(pods, listed):
            found, service = manager_environment(chart, pod), chart[f"Service/{pod}"]["spec"]
            for variable, expected in [
                ("LEASEHOLD__WITNESS__MANAGERS", ",".join(listed)),
                ("LEASEHOLD_MANAGER", ",".join(listed)),
                ("LEASEHOLD__LEADERSHIP__ADDRESS", address),
                ("LEASEHOLD__LEADERSHIP__STANDBY_GRPC", "redirect"),
                ("LEASEHOLD__LEADERSHIP__DEMOTION_TIME", demotion),
                ("LEASEHOLD__TLS__SERVER_NAME", "leasehold"),  # so no certificate has to name a witness
            ]:
                expect(found.get(variable) == expected, f"{name}, {pod}: {variable} is {found.get(variable)}")
            expect(service["selector"] == {"statefulset.kubernetes.io/pod-name": pod}, f"{pod}: {service}")
            expect(service["publishNotReadyAddresses"] and service["ports"][0]["port"] == 7470, f"{pod}: {service}")


def check_witness_pods() -> None:
    say("managers and hosts reach the witnesses, and nothing holds up or kills one that is not ready")
    agents, example = layout("postgres-ha", {"manager": {"witnesses": True}}), objects(EXAMPLE.read_text())
    for chart, hosts in [
        (agents, agents["StatefulSet/leasehold-executor"]),
        (layout("service-ha"), example["Deployment/visits"]),
    ]:
        managers, policy = chart["StatefulSet/leasehold-manager"], chart["NetworkPolicy/leasehold-manager"]
        expect(admits(policy, managers, "grpc") and admits(policy, hosts, "grpc"), f"the policy is {policy}")
        expect(managers["spec"]["podManagementPolicy"] == "Parallel", "a manager waits for another to be ready")
        pod = managers["spec"]["template"]["spec"]
        paths = {pod["containers"][0][probe]["httpGet"]["path"] for probe in ("startupProbe", "livenessProbe")}
        expect(paths == {"/livez"}, f"the probes that kill ask for {paths}")
        expect(pod["topologySpreadConstraints"][0]["whenUnsatisfiable"] == "DoNotSchedule", "witnesses need not spread")


def check_switching_witnesses() -> None:
    say("switching witnesses restarts only the managers, and their addresses outlast the switch back")

    def after(*command):
        run("helm", *command)
        items = json.loads(run("kubectl", "get", "services,statefulsets,deployments", "--output=json"))["items"]
        return {f"{item['kind']}/{item['metadata']['name']}": item["spec"] for item in items}

    release = ("leasehold", CHART, f"--values={CHART}/values-postgres-ha.yaml")
    before = after("install", *release)
    on = after("upgrade", *release, "--set=manager.witnesses=true")
    changed = [name for name in before if on[name] != before[name]]
    expect(changed == ["StatefulSet/leasehold-manager"], f"switching on changes {changed}")
    expect(after("upgrade", *release) == on | before, "switching off removes a Service, or leaves a setting")
    expect(after("upgrade", *release, "--set=manager.witnesses=true") == on, "switching on again ends differently")
    run("helm", "uninstall", "leasehold")


def gateway_config(config):
    return {"gateway": {"config": config}}


def check_keyless() -> None:
    say("with requests without a key, probes, scrapes, the Service and the policy follow the gateway's own routes")
    callers, monitoring = ([{"podSelector": {"matchLabels": {"app": name}}}] for name in ("web", "prometheus"))
    policy = {"networkPolicy": {"callers": callers, "monitoring": monitoring}}
    manual = yaml.safe_load(block(MANUAL, "route.keyless"))
    other_port = gateway_config({"route.keyless": "any", "listen.api": "[::]:9000"})
    for values, own in [({}, 7491), (manual, 7493), (other_port, 9000)]:
        chart = layout("service", values | policy)
        validate(yaml.safe_dump_all(chart.values()), "--warnings-as-errors")
        [container] = chart["Deployment/leasehold-gateway"]["spec"]["template"]["spec"]["containers"]
        numbers = {port["name"]: port["containerPort"] for port in container["ports"]}
        rules = chart["NetworkPolicy/leasehold-gateway"]["spec"]["ingress"]
        every = {7490, 7491, own}
        for what, ports, expected in [
            ("probes", [container[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")], {own}),
            ("scrapes", chart["Service/leasehold"]["spec"]["ports"], {own}),
            ("monitoring", next(rule["ports"] for rule in rules if rule["from"] == monitoring), {own}),
            ("the Service", chart["Service/leasehold-gateway"]["spec"]["ports"], every),
            ("callers", next(rule["ports"] for rule in rules if rule["from"] == callers), every),
        ]:
            found = {numbers.get(target, target) for target in (it.get("targetPort", it["port"]) for it in ports)}
            expect(found == expected, f"{values}: the ports for {what} are {found}, not {expected}")
        managers = "StatefulSet/leasehold-manager"
        expect(chart[managers] == layout("service")[managers], f"{values}: the managers change")


def check_gateway_pod() -> None:
    say("a gateway's pod has the time for route.stop_grace, and a folder for route.buffer_uploads")
    for config, seconds, has_folder in [
        ({}, 20, False),
        ({"route.stop_grace": "90s"}, 105, False),
        ({"route.stop_grace": "5m", "route.buffer_uploads": True}, 315, True),
    ]:
        chart = layout("service", gateway_config(config))
        validate(yaml.safe_dump_all(chart.values()), "--warnings-as-errors")
        pod = chart["Deployment/leasehold-gateway"]["spec"]["template"]["spec"]
        folders = [mount["mountPath"] for mount in pod["containers"][0]["volumeMounts"]]
        found = (pod["terminationGracePeriodSeconds"], "/tmp" in folders)
        expect(found == (seconds, has_folder), f"{config}: {found}")


def check_mistakes() -> None:
    say("mistakes are refused")
    refused("unknown field", lambda: validate(render("--set=gateway.pod.nodeSelecter.a=b")))
    refused("needs an etcd", lambda: render("--set=manager.replicas=2"))
    refused("write keys flat", lambda: render("--set=manager.config.store.url=memory:"))
    for reason, name, values in [
        ("manager.replicas:", "postgres", {"manager": {"replicas": 2}}),
        ("manager.replicas:", "postgres-ha", manager_config({"leadership.standbys": "false"})),
        ("standbys: needs a PostgreSQL", "postgres-ha", manager_config({"store.url": "sqlite:/var/lib/leasehold/a"})),
        ("leadership.standby_grpc:", "postgres-ha", manager_config({"leadership.standby_grpc": "closed"})),
        ("witnesses: needs an etcd", "postgres", {"manager": {"witnesses": True}}),
        ("witnesses: must be true or false", "service", {"manager": {"witnesses": 3}}),
        ("replicas: must be 1, 3 or 5", "service-ha", {"manager": {"replicas": 2}}),
        ("config.witness.managers:", "service-ha", manager_config({"witness.managers": "a:7470"})),
        ("config.leadership.address:", "service-ha", manager_config({"leadership.address": "a:7470"})),
        ("demotionTime: must be a time", "service-ha", {"manager": {"demotionTime": 30}}),
        ("demotionTime: is for PostgreSQL", "etcd", {"manager": {"witnesses": True, "demotionTime": "30s"}}),
        ("strictValues: an unknown value always fails", "service", {"strictValues": False}),
        ("gateway.podLabels:", "service", {"gateway": {"podLabels": {"app.kubernetes.io/name": "shop"}}}),
        ("executor.enabled:", "service", {"executor": {"enabled": "never"}}),
        ("networkPolicy.members:", "service", {"networkPolicy": {"members": []}}),
        ("networkPolicy.callers:", "service", {"networkPolicy": {"callers": "none"}}),
        ("keyless: cannot be", "service", gateway_config({"route.keyless": "$(KEYLESS)"})),
        ("route.stop_grace:", "service", gateway_config({"route.stop_grace": "1m 30s"})),
        ("listen.api:", "service", gateway_config({"route.keyless": "any", "listen.api": "0.0.0.0:0"})),
    ]:
        refused(reason, partial(layout, name, values))


def check_demotion_time_needs_no_witnesses() -> None:
    say("managers without witnesses take a demotion time too")
    found = manager_environment(layout("service", {"manager": {"demotionTime": "1m"}}), "leasehold-manager-0")
    expect(found.get("LEASEHOLD__LEADERSHIP__DEMOTION_TIME") == "1m", f"the variables are {found}")


def check_numeric_tag_is_refused() -> None:
    say("a tag that YAML reads as a number is refused, because it may have lost digits")
    for values, path in [("image: {tag: 1.10}", "image.tag"), ("manager: {image: {tag: 20261228}}", "manager.image.tag")]:
        refused(f"{path} was read as the number", partial(render, "--values=-", stdin=values))
    for manifests, tag in [(render("--values=-", stdin='image: {tag: "1.10"}'), "1.10"), (render("--set=image.tag=7"), "7")]:
        tags = set(re.findall(r"image: localhost/leasehold:(.*)", manifests))
        expect(tags == {tag}, f"the tags are {tags}, not {tag}")


def sections(values, prefix=""):
    """The prefixes of all maps in values.yaml whose keys are the chart's own."""
    yield prefix
    for key, value in values.items():
        if value and isinstance(value, dict) and key not in ("config", "resources"):
            yield from sections(value, f"{prefix}{key}.")


def check_misspelt_value_fails() -> None:
    say("a misspelt value fails, and the error names it")
    for prefix in sections(yaml.safe_load((CHART / "values.yaml").read_text())):
        refused(f'unknown value "{prefix}replcas"', partial(render, f"--set={prefix}replcas=1"))
    for values in CHART.glob("values*.yaml"):
        render(f"--values={values}", "--values=-", "--set=strictValues=true,global.a=b", stdin=json.dumps(OPTIONS))


def check_pods_take_labels_and_annotations() -> None:
    say("each role's pods take labels and annotations, and nothing else changes")
    given = {"build": 20261228, "example.com/scrape": True, "team": "shop", "removed": None}
    expected = {"build": "20261228", "example.com/scrape": "true", "team": "shop"}
    own_secrets = {"secrets": {"tls": "tls", "tokens": "tokens"}}
    for kind, role in [("StatefulSet", "manager"), ("StatefulSet", "executor"), ("Deployment", "gateway")]:
        chart = layout("postgres", own_secrets | {role: {"podLabels": given, "podAnnotations": given | {"a": "b\nc"}}})
        validate(yaml.safe_dump_all(chart.values()), "--warnings-as-errors")
        wanted = layout("postgres", own_secrets)
        metadata = wanted[f"{kind}/leasehold-{role}"]["spec"]["template"]["metadata"]
        metadata.update(labels=metadata["labels"] | expected, annotations=expected | {"a": "b\nc"})
        expect(chart == wanted, f"{role}: wrong are {[name for name in chart if chart[name] != wanted[name]]}")


def check_adding_standbys() -> None:
    say("a release with one manager on PostgreSQL is upgraded to standbys, and rolled back")
    for command, expected in [
        (("install", "leasehold", CHART, f"--values={CHART}/values-postgres.yaml"), "1"),
        (("upgrade", "leasehold", CHART, f"--values={CHART}/values-postgres-ha.yaml"), "3"),
        (("rollback", "leasehold"), "1"),
    ]:
        run("helm", *command)
        replicas = run("kubectl", "get", "statefulset/leasehold-manager", "--output=jsonpath={.spec.replicas}")
        expect(replicas == expected, f"{replicas} managers after helm {command[0]}")
    run("helm", "uninstall", "leasehold")


def check_upgrade(check) -> None:
    say("the manual's upgrade takes managers first, and each step can be rolled back")
    (check.folder / "deploy").symlink_to(ROOT / "deploy")

    def shell(script):
        return run("bash", "-euo", "pipefail", "-c", script, cwd=check.folder)

    def tags() -> list[str]:
        workloads = ("statefulset/leasehold-manager", "statefulset/leasehold-executor", "deployment/leasehold-gateway")
        images = run("kubectl", "get", *workloads, "--output=jsonpath={.items[*].spec.template.spec.containers[0].image}")
        return [image.rpartition(":")[2] for image in images.split()]

    # This layout has all three kinds of pod.
    shell("cp deploy/helm/values-postgres-ha.yaml my-values.yaml; helm install leasehold deploy/helm -f my-values.yaml")
    read_secrets = "kubectl get secret leasehold-tls leasehold-tokens -o 'jsonpath={.items[*].data}'"
    generated = shell(read_secrets)
    # No pod runs here, so there is nothing to wait for.
    managers, others = block(MANUAL, "manager.image.tag").replace(" --wait", "").splitlines()
    for command, expected in [
        (managers, ["new", VERSION, VERSION]),
        ("helm rollback leasehold", [VERSION] * 3),
        (managers, ["new", VERSION, VERSION]),
        (others, ["new"] * 3),
        ("helm rollback leasehold", ["new", VERSION, VERSION]),
    ]:
        shell(f"OLD={VERSION} NEW=new; {command}")
        expect(tags() == expected, f"{command}: the tags are {tags()}, not {expected}")
        expect(shell(read_secrets) == generated, f"{command} replaced the Secrets")


def check_units(file: Path) -> None:
    say(f"{file.name} of `up` has requests, a budget and a spread, and only units and workers reach its private ports")
    accepted = json.loads(validate(file.read_text(), "--warnings-as-errors", "--output=json"))["items"]
    specs = {item["kind"]: item["spec"] for item in accepted}
    template = specs[accepted[0]["kind"]]["template"]
    own_pods = {"matchLabels": template["metadata"]["labels"]}

    resources = template["spec"]["containers"][0]["resources"]
    expect(set(resources["requests"]) == {"cpu", "memory"} and "limits" not in resources, f"it has {resources}")

    [spread] = template["spec"]["topologySpreadConstraints"]
    expect(spread["labelSelector"] == own_pods, f"the spread is {spread}")

    budget = specs["PodDisruptionBudget"]
    expect(budget["selector"] == own_pods and budget["maxUnavailable"] == 1, f"the budget is {budget}")

    policy = specs["NetworkPolicy"]
    public = {"ports": [{"port": port, "protocol": "TCP"} for port in (8080, MESH_PORT)]}
    private = {"from": [{"podSelector": own_pods}, {"podSelector": {"matchLabels": {"app": "visits-worker"}}}]}
    expect(policy["podSelector"] == own_pods and policy["ingress"] == [public, private], f"the policy is {policy}")


def admitted_by(rules: list[dict[str, Any]]) -> set[str]:
    """Each peer that one of these rules admits, as JSON, or only "any"."""
    if any("from" not in rule for rule in rules):
        return {"any"}
    return {json.dumps(peer, sort_keys=True) for rule in rules for peer in rule["from"]}


def check_policies_admit_the_mesh() -> None:
    say("the mesh's port admits exactly those who may reach another port, except the port of tunnels")
    peers = {name: [{"podSelector": {"matchLabels": {"app": name}}}] for name in ("callers", "members", "monitoring")}
    for found in [
        objects(EXAMPLE.read_text()),
        layout("postgres-ha"),
        layout("postgres-ha", {"networkPolicy": peers, "gateway": {"tunnels": {"enabled": True}}}),
        layout("service", {"networkPolicy": {"callers": None}}),
        layout("service", {"gateway": {"serviceType": "LoadBalancer"}}),
    ]:
        policies = {name: item["spec"]["ingress"] for name, item in found.items() if item["kind"] == "NetworkPolicy"}
        expect(bool(policies), f"there is no policy among {list(found)}")

        for name, rules in policies.items():
            others = [rule for rule in rules if any(it["port"] not in (MESH_PORT, 7492) for it in rule["ports"])]
            # The managers have a rule of their own, but the peer for all pods of the release covers them.
            expected = {peer for peer in admitted_by(others) if '"manager"' not in peer}
            admitted = admitted_by([rule for rule in rules if {"port": MESH_PORT} in rule["ports"]])
            expect(admitted == expected, f"{name} admits {admitted} to the mesh's port, not {expected}")


def ports_of_headless_services(found: dict[str, Any], workload: str) -> dict[int, str | None]:
    """The ports that a mesh knows at the address of each of the workload's pods, ready or not, with their protocols."""
    labels = found[workload]["spec"]["template"]["metadata"]["labels"].items()
    ports = {}
    for service in (item["spec"] for item in found.values() if item["kind"] == "Service"):
        is_headless = service.get("clusterIP") == "None" and service.get("publishNotReadyAddresses")
        if is_headless and service["selector"].items() <= labels:
            ports |= {it["port"]: it.get("appProtocol") for it in service.get("ports", []) if "targetPort" not in it}
    return ports


def check_headless_services() -> None:
    say("a headless Service declares each port that is dialled at a pod's address, and none as HTTP")
    chart = layout("postgres-ha")
    with_all_ports = layout("service", {"gateway": {"tunnels": {"enabled": True}, "config": {"route.keyless": "any"}}})
    # A mesh routes HTTP by the header Host, and so would not deliver a request to the owner of its key.
    of_units = dict.fromkeys(range(7470, 7474), "tcp")
    for found, workload, expected in [
        (chart, "StatefulSet/leasehold-manager", {7470: "tls", 7471: "https"}),
        (chart, "StatefulSet/leasehold-executor", {7480: "tls", 7481: "https"}),
        (chart, "Deployment/leasehold-gateway", {7490: "tls", 7491: "https"}),
        (with_all_ports, "Deployment/leasehold-gateway", {7490: "tls", 7491: "https", 7492: "tls", 7493: "https"}),
        (objects(EXAMPLE.read_text()), "Deployment/visits", {8080: "tcp"}),
        (objects(UNITS[0].read_text()), "Deployment/visits", of_units),
        (objects(UNITS[1].read_text()), "StatefulSet/visits", of_units),
    ]:
        ports = ports_of_headless_services(found, workload)
        expect(ports == expected, f"{workload} has {ports}, not {expected}")
    validate(yaml.safe_dump_all(with_all_ports.values()), "--warnings-as-errors")


def check_drain(file: Path, page: str) -> None:
    say(f"the command of {page} drains a node with a pod of {file.name}, and needs its flag for that")
    # No controller runs here, so this makes what they would: the account, the node, and the workload's pod.
    workload = next(yaml.safe_load_all(file.read_text()))
    owner = {"apiVersion": "apps/v1", "kind": workload["kind"], "name": "visits", "uid": "1", "controller": True}
    pod = workload["spec"]["template"]
    pod["metadata"] |= {"name": "visits-0", "ownerReferences": [owner]}
    pod["spec"]["nodeName"] = "first"
    made = yaml.safe_dump_all(
        [
            {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}},
            {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "first"}},
            {"apiVersion": "v1", "kind": "Pod"} | pod,
        ]
    )
    run("kubectl", "create", "--filename=-", stdin=made)

    command = [*shlex.split(block(page, "kubectl drain").replace("$NODE", "first")), "--dry-run=server"]
    without_flag = [it for it in command if it != "--delete-emptydir-data"]
    refused("local storage", lambda: run(*without_flag))
    expect("evicting pod default/visits-0" in run(*command), "the drain has left the pod out")

    run("kubectl", "delete", "--filename=-", "--force", "--grace-period=0", stdin=made)


def check_chart(check):
    run("scripts/manifests.sh", check.folder)
    start_api_server(check)
    for values in sorted(CHART.glob("values*.yaml")):
        run("helm", "lint", "--strict", CHART, f"--values={values}")
        accepted = validate(render(f"--values={values}"), "--warnings-as-errors")
        say(f"{values.name}: {len(accepted.splitlines())} objects accepted, with restricted pod security")
    validate(render("--values=-", stdin=json.dumps(OPTIONS)))
    for plain in (ROOT / "deploy/kubernetes").glob("*.yaml"):
        expect(plain.read_text() == (check.folder / plain.name).read_text(), f"{plain} is stale: run `make manifests`")
        validate(plain.read_text())

    for file in UNITS:
        check_units(file)
        check_drain(file, "docs/deploy/units.md")
    check_drain(EXAMPLE, MANUAL)

    check_policies_admit_the_mesh()
    check_headless_services()
    check_callers()
    check_stop()
    check_standbys()
    check_service()
    check_witness_addresses()
    check_witness_pods()
    check_keyless()
    check_gateway_pod()
    check_mistakes()
    check_demotion_time_needs_no_witnesses()
    check_numeric_tag_is_refused()
    check_pods_take_labels_and_annotations()
    check_misspelt_value_fails()
    check_adding_standbys()
    check_switching_witnesses()
    check_upgrade(check)


main(check_chart)
