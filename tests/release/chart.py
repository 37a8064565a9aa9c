"""`make test-chart`: a real API server accepts the chart, the plain manifests and the commands of docs/kubernetes.md."""

import json
import os
import re
import secrets
from collections.abc import Callable

from support import (
    ROOT,
    VERSION,
    artifact,
    blocks,
    eventually,
    expect,
    main,
    refused,
    run,
    say,
)

CHART = ROOT / "deploy/helm"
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
    say("an exposed gateway accepts any source, unless callers are listed")
    office = [{"ipBlock": {"cidr": "192.0.2.0/24"}}]
    cases: list[tuple[str, object, object]] = [
        ("ClusterIP", {}, [[{"podSelector": {}}]]),
        ("LoadBalancer", {}, ["any"]),
        ("NodePort", {}, ["any"]),
        ("LoadBalancer", {"callers": office}, [office]),
        ("LoadBalancer", {"callers": []}, []),
    ]
    for service_type, policy, expected in cases:
        values = json.dumps({"gateway": {"serviceType": service_type}, "networkPolicy": policy})
        manifests = render("--values=-", "--show-only=templates/policies.yaml", stdin=values)
        items = json.loads(validate(manifests, "--output=json"))["items"]
        rules = [rule for item in items for rule in item["spec"].get("ingress", [])]
        sources = [rule.get("from", "any") for rule in rules if any(it["port"] == "http" for it in rule["ports"])]
        expect(sources == expected, f"{values}: HTTP is open to {sources}")


def check_stop() -> None:
    say("an executor drains itself, without a hook or the admin token, and has the time for it")
    cases: list[tuple[object, list[str], int]] = [
        ({}, ["60s"], 95),
        ({"executor": {"drainSeconds": 0}}, ["0s"], 35),
        ({"executor": {"drainSeconds": 7200}}, ["3600s"], 7235),
        ({"image": {"tag": "0.1.0"}}, [], 95),
        ({"image": {"tag": "0.1.0"}, "executor": {"image": {"tag": "0.1.1"}}}, ["60s"], 95),
    ]
    for values, expected, seconds in cases:
        manifests = render("--values=-", "--show-only=templates/executor.yaml", stdin=json.dumps(values))
        found = re.findall(r'__STOP_DRAIN, value: "(\w+)"', manifests)
        expect(found == expected, f"{values}: executor.stop_drain is {found}")
        expect(f"terminationGracePeriodSeconds: {seconds}\n" in manifests, f"{values}: a pod does not get {seconds} s")
        expect("preStop" not in manifests and "admin" not in manifests, f"{values}: a hook or the admin token")


def check_upgrade(shell: Callable[[str], str], script: str) -> None:
    say("the manual's upgrade takes managers first, and each step can be rolled back")

    def tags() -> list[str]:
        workloads = ("statefulset/leasehold-manager", "statefulset/leasehold-executor", "deployment/leasehold-gateway")
        images = run("kubectl", "get", *workloads, "--output=jsonpath={.items[*].spec.template.spec.containers[0].image}")
        return [image.rpartition(":")[2] for image in images.split()]

    # No pod runs here, so there is nothing to wait for.
    managers, others = script.replace(" --wait", "").splitlines()
    for command, expected in [
        (managers, ["new", VERSION, VERSION]),
        ("helm rollback leasehold", [VERSION] * 3),
        (managers, ["new", VERSION, VERSION]),
        (others, ["new"] * 3),
        ("helm rollback leasehold", ["new", VERSION, VERSION]),
    ]:
        shell(f"OLD={VERSION} NEW=new; touch my-values.yaml; {command}")
        expect(tags() == expected, f"{command}: the tags are {tags()}, not {expected}")


def check_chart(check):
    run("scripts/manifests.sh", check.folder)
    start_api_server(check)
    for values in sorted(CHART.glob("values*.yaml")):
        run("helm", "lint", "--strict", CHART, f"--values={values}")
        accepted = validate(render(f"--values={values}"), "--warnings-as-errors")
        say(f"{values.name}: {len(accepted.splitlines())} objects accepted, with restricted pod security")
    validate(render("--values=-", stdin=json.dumps(OPTIONS)))
    for plain in (ROOT / "deploy/kubernetes").iterdir():
        expect(plain.read_text() == (check.folder / plain.name).read_text(), f"{plain} is stale: run `make manifests`")
        validate(plain.read_text())

    check_callers()
    check_stop()

    say("mistakes are refused")
    refused("unknown field", lambda: validate(render("--set=gateway.pod.nodeSelecter.a=b")))
    refused("needs an etcd", lambda: render("--set=manager.replicas=2"))
    refused("write keys flat", lambda: render("--set=manager.config.store.url=memory:"))

    say("docs/kubernetes.md; an upgrade keeps the generated Secrets")
    run("dpkg-deb", "--extract", artifact("deb"), check.folder / "package")
    os.environ["PATH"] = f"{check.folder}/package/usr/bin:{os.environ['PATH']}"
    (check.folder / "deploy").symlink_to(ROOT / "deploy")
    scripts = (text for language, text in blocks("docs/kubernetes.md") if language == "sh")
    install, read_secrets, upgrade, without_helm = scripts

    def shell(script):
        return run("bash", "-euo", "pipefail", "-c", script, cwd=check.folder)

    read_secrets += "grep . ca.crt; grep . caller.token"
    shell(install)
    generated = shell(read_secrets)
    shell("helm upgrade leasehold deploy/helm --set executor.replicas=4")
    expect(shell(read_secrets) == generated, "the upgrade replaced the Secrets")
    check_upgrade(shell, upgrade)
    shell("helm uninstall leasehold")
    shell(without_helm)


main(check_chart)
