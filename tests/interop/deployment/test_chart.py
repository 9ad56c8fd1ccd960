"""The Helm chart renders its values, and an API server accepts it.  `tests.deploy` runs its pods."""

import re
import shutil
from itertools import product
from pathlib import Path
from typing import Any

import yaml
from twisted.trial.unittest import SynchronousTestCase

from tests.interop.containers import DEPLOY, require
from tests.interop.control_plane import ControlPlane
from tests.interop.releases import unpack_release
from tests.interop.servers import run
from tests.tiers import if_long
from twistedetcd import __version__
from twistedetcd.cli.daemon import image
from twistedetcd.cluster.member import Member
from twistedetcd.config import parse
from twistedetcd.config.parsing import find_open_peer_urls
from twistedetcd.pb.rpc_pb2 import RangeRequest
from twistedetcd.server.auto.absent_seeds import find_absent_seeds

CHART = DEPLOY / "helm" / "twistedetcd"
RELEASE = ("etcd", str(CHART), "--namespace=store")
SECURE = ("tls.clientSecret=client", "tls.peerSecret=peer", "console.enabled=true", "backup.claim=backups")
OTHER_VALUES = (
    *("replicas=5", "antiAffinity=required", "storage.className=fast", "networkPolicy.enabled=false"),
    *("backup.s3=s3://bucket/prefix", "backup.environmentSecret=aws", "extraArgs={--log-level=warn}"),
    *("image.pullSecrets={registry}", "nodeSelector.disk=ssd", "tolerations[0].operator=Exists"),
    *("podAnnotations.team=storage", "tls.clientSecret=client", "tls.clientCertAuth=false"),
    *("auth.rootPasswordSecret=root", "commonLabels.tier=1", "extraEnv[0].name=A", "extraEnv[0].value=1"),
    *("extraVolumes[0].name=keys", "extraVolumes[0].secret.secretName=keys"),
    *("extraVolumeMounts[0].name=keys", "extraVolumeMounts[0].mountPath=/keys"),
    *("serviceAccount.create=true", "serviceAccount.name=s3", "serviceAccount.annotations.role=arn"),
    *("backup.keySecret=backup-keys", "tls.peerSecret=peer"),
    "topologySpreadConstraints[0].maxSkew=1",
    "topologySpreadConstraints[0].topologyKey=zone",
    "topologySpreadConstraints[0].whenUnsatisfiable=DoNotSchedule",
)
MONITORING = ("podMonitor.enabled=true", "prometheusRule.enabled=true")
ANONYMOUS = "auth.allowAnonymous=true"
PRIVATE_VARIABLE = "ETCD_PEER_NETWORK_IS_PRIVATE"
SELECTOR = {"app.kubernetes.io/name": "twistedetcd", "app.kubernetes.io/instance": "etcd"}


def render(*values: str) -> str:
    """Return the chart's manifests for the given ``NAME=VALUE`` settings."""
    return run("helm", "template", *RELEASE, *(f"--set={value}" for value in values))


def render_object(kind: str, *values: str) -> dict[str, Any]:
    [found] = [one for one in yaml.safe_load_all(render(*values)) if one["kind"] == kind]
    return found


def pod_template(*values: str) -> dict[str, Any]:
    return render_object("StatefulSet", *values)["spec"]["template"]


def container(*values: str) -> dict[str, Any]:
    return pod_template(*values)["spec"]["containers"][0]


class VersionTests(SynchronousTestCase):
    def test_chart_has_the_version_of_the_package(self) -> None:
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual((__version__, __version__), (chart["version"], chart["appVersion"]))


@if_long
class ValueTests(SynchronousTestCase):
    def setUp(self) -> None:
        require("helm")

    def test_invalid_values_are_refused_by_name(self) -> None:
        for values in (
            ["replicas=2"],
            ["replicas=6"],
            ["replicaCount=5"],
            ["replicas=null"],  # as `replicas:` in a file, which removes the default
            ["tls.clientCertAuth=null"],
            ["networkPolicy.enabled=null"],
            ["backup.keep=null"],
            ["storage.size=500m"],
            ["image.repository=twistedetcd:0.3.0"],
            ["backup.interval=5min"],
            ["backup.s3=/var/backups"],
            ["backup.s3=s3://bucket", "backup.claim=backups"],
            ["backup.restoreIfEmpty=true"],
            ["backup.keySecret=keys"],
            ["backup.restoreIfEmpty=5m", "backup.claim=backups"],
            ["backup.restoreIfEmpty=", "backup.claim=backups"],
            ["fullnameOverride=my.etcd"],
            ["serviceAccount.annotations=role"],
            ["prometheusRule.enabled=true"],
        ):
            error = self.assertRaises(AssertionError, render, *values)
            name = values[0].partition("=")[0].rpartition(".")[2]
            self.assertIn(name, str(error).partition("Error:")[2])

    def render_file(self, name: str, value: object) -> str:
        """Render one value from a file, in which Helm reads every number as a float."""
        for key in reversed(name.split(".")):
            value = {key: value}
        path = Path(self.mktemp()).absolute()
        path.write_text(yaml.safe_dump(value))
        return run("helm", "template", *RELEASE, "--set=backup.claim=backups", f"--values={path}")

    def test_number_in_quotes_renders_like_the_number(self) -> None:
        for name, numbers in {
            "replicas": (1, 5),
            "dnsCacheSeconds": (0, 3600),
            "repairRevision": (0, 12),
            "backup.keep": (1, 12345678),
            "backup.restoreIfEmpty": (1, 10000000042),
            "podSecurityContext.runAsUser": (1000680000,),
            "podSecurityContext.runAsGroup": (0,),
            "podSecurityContext.fsGroup": (2000,),
        }.items():
            for number in numbers:
                expected = render("backup.claim=backups", f"{name}={number}")
                self.assertEqual(expected, self.render_file(name, number), name)
                self.assertEqual(expected, self.render_file(name, str(number)), name)
                flag = f"--set-string=backup.claim=backups,{name}={number}"
                self.assertEqual(expected, run("helm", "template", *RELEASE, flag), name)

    def test_quotes_admit_no_invalid_number(self) -> None:
        for name, values in {
            "replicas": ("0", "2", "03"),
            "dnsCacheSeconds": ("-1", "3601", 3601, "30s", "030"),
            "repairRevision": ("next", "010"),
            "backup.keep": ("0", "", "eight", "1.5", "010", "8\n", "9" * 20),
            "backup.restoreIfEmpty": ("0", "010"),
            "podSecurityContext.runAsUser": ("etcd", "", "9" * 20),  # each would be converted to 0, root
        }.items():
            for value in values:
                error = self.assertRaises(AssertionError, self.render_file, name, value)
                self.assertIn(name.rpartition(".")[2], str(error).partition("Error:")[2])

    def test_release_name_must_suit_a_service_and_the_labels_of_its_pods(self) -> None:
        run("helm", "template", "a" * 52, str(CHART))
        for name in ("a" * 53, "my.etcd", "1etcd"):
            error = self.assertRaises(AssertionError, run, "helm", "template", name, str(CHART))
            self.assertIn("at most 52 letters", str(error))

    def test_annotations_and_node_selectors_become_strings(self) -> None:
        template = pod_template("podAnnotations.port=2381", "podAnnotations.team=a", "nodeSelector.ssd=true")
        self.assertEqual({"port": "2381", "team": "a"}, template["metadata"]["annotations"])
        self.assertEqual({"ssd": "true"}, template["spec"]["nodeSelector"])

    def test_empty_extra_arguments_add_nothing(self) -> None:
        for value in ("{}", "null"):
            self.assertEqual(pod_template(), pod_template(f"extraArgs={value}"))

    def test_key_secret_is_mounted_where_the_flag_points(self) -> None:
        pod = pod_template("backup.claim=backups", "backup.keySecret=mine")["spec"]
        [volume] = [one for one in pod["volumes"] if one.get("secret", {}).get("secretName") == "mine"]
        [mount] = [one for one in pod["containers"][0]["volumeMounts"] if one["name"] == volume["name"]]
        self.assertIn(f"--backup-key-file={mount['mountPath']}/keys.txt", pod["containers"][0]["command"])
        self.assertNotIn("backup-key", render("backup.claim=backups"))

    def test_root_password_is_mounted_where_the_variable_points(self) -> None:
        pod = pod_template("auth.rootPasswordSecret=root", "auth.rootPasswordKey=key")["spec"]
        [member] = pod["containers"]
        [path] = [Path(one["value"]) for one in member["env"] if one["name"] == "ETCD_ROOT_PASSWORD_FILE"]
        [name] = [one["name"] for one in member["volumeMounts"] if one["mountPath"] == str(path.parent)]
        [secret] = [one["secret"] for one in pod["volumes"] if one["name"] == name]
        self.assertEqual({"secretName": "root", "items": [{"key": "key", "path": path.name}]}, secret)
        self.assertNotIn("ROOT_PASSWORD", render())

    def test_root_password_is_in_no_variable_and_changes_no_probe(self) -> None:
        member = container("auth.rootPasswordSecret=root")
        self.assertEqual(["POD_NAME"], [one["name"] for one in member["env"] if "valueFrom" in one])
        self.assertEqual(container()["startupProbe"], member["startupProbe"])

    def test_console_allows_no_other_origin(self) -> None:
        added = set(container("console.enabled=true")["command"]) - set(container()["command"])
        self.assertEqual({"--enable-console=true"}, added)

    def test_root_password_needs_peer_tls_or_a_network_policy(self) -> None:
        password, no_policy = "auth.rootPasswordSecret=root", "networkPolicy.enabled=false"
        own_variable = (f"extraEnv[0].name={PRIVATE_VARIABLE}", "extraEnv[0].value=true")
        error = self.assertRaises(AssertionError, render, password, no_policy)
        self.assertIn("set tls.peerSecret or networkPolicy.enabled=true", str(error))
        for values, declarations in (
            ([], 1),
            (own_variable, 1),  # A server-side apply refuses a second entry.
            ([no_policy, *own_variable], 1),
            ([no_policy, "tls.peerSecret=peer"], 0),
        ):
            member = container(password, *values)
            self.assertEqual(declarations, [one["name"] for one in member["env"]].count(PRIVATE_VARIABLE))
            flags = [flag.replace("$(POD_NAME)", "etcd-0") for flag in member["command"][1:]]
            environment = {one["name"]: one.get("value", "") for one in member["env"]}
            self.assertEqual([], find_open_peer_urls(parse(flags, environment, open)), values)

    def test_rendered_pod_forms_an_open_store_only_with_consent(self) -> None:
        consent = (f"extraEnv[0].name={image.ALLOW_NONE_VARIABLE}", "extraEnv[0].value=yes")
        certificates, no_policy = "tls.clientSecret=client", "networkPolicy.enabled=false"
        for values, remedy in (
            ([], ANONYMOUS),
            ([certificates, "tls.clientCertAuth=false"], ANONYMOUS),
            ([certificates, no_policy], "networkPolicy.enabled=true"),
            ([certificates, no_policy, "tls.peerSecret=peer"], ""),
            ([certificates], ""),
            (["auth.rootPasswordSecret=root"], ""),
            ([ANONYMOUS], ""),
            (consent, ""),
        ):
            member = container(*values)
            flags = [flag.replace("$(POD_NAME)", "etcd-0") for flag in member["command"][1:]]
            environment = {one["name"]: one.get("value", "") for one in member["env"]}
            self.assertEqual(len(member["env"]), len(environment))  # A server-side apply refuses duplicates.
            environment[image.DATA_DIRS_VARIABLE] = self.mktemp()
            config = image.with_image_settings(parse(flags, environment, open), environment)
            self.assertEqual(bool(remedy), bool(config.empty_cluster_refusal), values)
            self.assertIn(remedy, config.empty_cluster_refusal)

    def test_scaling_restarts_no_pod(self) -> None:
        self.assertEqual(pod_template(), pod_template("replicas=5"))

    def test_every_seed_is_a_pod_with_each_number_of_replicas(self) -> None:
        for replicas, tls in product((1, 3, 4, 5), ("tls.peerSecret=", "tls.peerSecret=peer")):
            flags = dict(one.split("=", 1) for one in container(f"replicas={replicas}", tls)["command"][1:])
            listed = (seed.split("=") for seed in flags["--initial-cluster"].split(","))
            seeds = {name: (url,) for name, url in listed}
            url = flags["--initial-advertise-peer-urls"]
            pods = [Member(one, (url.replace("$(POD_NAME)", f"etcd-{one}"),)) for one in range(replicas)]
            self.assertEqual([], find_absent_seeds(seeds, pods, ()))
            self.assertEqual(["etcd-0"], find_absent_seeds(seeds, pods[1:], ()))

    def test_new_pod_is_not_ready_while_dns_may_return_its_old_address(self) -> None:
        for values, seconds in (((), 30), (("dnsCacheSeconds=null",), 30), (("dnsCacheSeconds=90",), 90)):
            self.assertGreater(container(*values)["readinessProbe"]["initialDelaySeconds"], seconds)
            self.assertEqual(seconds, render_object("StatefulSet", *values)["spec"]["minReadySeconds"])

    def test_backups_are_restored_by_default_with_any_image_tag(self) -> None:
        for values, points in (
            ([], ["latest"]),
            (["backup.claim="], []),
            (["backup.restoreIfEmpty=null"], ["latest"]),
            (["backup.restoreIfEmpty=false"], []),
            (["backup.restoreIfEmpty=1000000042"], ["1000000042"]),
            (["backup.restoreIfEmpty=2026-03-01T12:00:00Z"], ["2026-03-01T12:00:00Z"]),
            (["image.tag=0.10.0"], ["latest"]),
            (["image.tag=26.3.1"], ["latest"]),
            (["image.tag=latest"], ["latest"]),
            (["image.tag=3f2a9c1"], ["latest"]),
            (["extraArgs={--wal=other}"], ["latest"]),
            (["extraArgs={--initial-cluster-state=new}"], []),
        ):
            command = container("backup.claim=backups", *values)["command"]
            flags = [word for word in command if word.startswith("--restore-if-empty")]
            self.assertEqual([f"--restore-if-empty={point}" for point in points], flags, values)

    def test_default_memory_request_never_exceeds_the_limit(self) -> None:
        lower = ("512Mi", "1023Mi", "1024M", "1G", "0.5Gi", "800000Ki", 536870912)
        for limit in (*lower, "2048Mi", "1.1G", "1Ti", 2147483648):
            resources = container(f"resources.limits.memory={limit}")["resources"]
            self.assertEqual(limit if limit in lower else "1Gi", resources["requests"]["memory"])
        self.assertEqual({}, container("resources=null")["resources"])

    def test_overrides_rename_every_object_and_selector(self) -> None:
        for value, name in (
            ("nameOverride=db", "etcd-db"),
            ("nameOverride=etcd", "etcd-etcd"),  # the parent chart may use the release's name
            ("fullnameOverride=db", "db"),
        ):
            text = render(value, "serviceAccount.create=true", *MONITORING)
            names = {one["metadata"]["name"] for one in yaml.safe_load_all(text)}
            self.assertEqual({name, f"{name}-peers"}, names)
            self.assertEqual({name}, set(re.findall(r'instance"?: ?"(.*?)"', text)))

    def test_common_labels_reach_objects_and_pods_but_no_immutable_field(self) -> None:
        values = ("commonLabels.tier=1", r"commonLabels.app\.kubernetes\.io/name=other", *MONITORING)
        for one in (*yaml.safe_load_all(render(*values)), pod_template(*values)):
            self.assertLessEqual({**SELECTOR, "tier": "1"}.items(), one["metadata"]["labels"].items())
        plain, labeled = render_object("StatefulSet"), render_object("StatefulSet", *values)
        for field in ("selector", "volumeClaimTemplates"):
            self.assertEqual(plain["spec"][field], labeled["spec"][field])

    def test_scheduling_values_keep_the_members_apart_unless_they_say_otherwise(self) -> None:
        spec = pod_template(*OTHER_VALUES, "priorityClassName=high", "affinity.nodeAffinity.own=1")["spec"]
        self.assertEqual("high", spec["priorityClassName"])
        self.assertEqual({"nodeAffinity", "podAntiAffinity"}, set(spec["affinity"]))
        self.assertEqual({"matchLabels": SELECTOR}, spec["topologySpreadConstraints"][0]["labelSelector"])
        spec = pod_template("affinity.podAntiAffinity.own=1")["spec"]
        self.assertEqual({"podAntiAffinity": {"own": 1}}, spec["affinity"])


@if_long
class APIServerTests(SynchronousTestCase):
    """No controller runs, so each test creates the pods and claims that the chart looks up."""

    def setUp(self) -> None:
        self.cluster = ControlPlane(self)

    def upgrade(self, *values: str, chart: Path = CHART, reuse: bool = False) -> None:
        flags = ("--namespace=store", f"--reuse-values={reuse}", *(f"--set={value}" for value in values))
        self.cluster.helm("upgrade", "--install", "etcd", str(chart), *flags)

    def assert_refused(self, reason: str, *values: str, chart: Path = CHART) -> None:
        error = self.assertRaises(AssertionError, self.upgrade, *values, chart=chart)
        self.assertIn(reason, str(error).partition("Error:")[2])

    def installed(self) -> dict[str, Any]:
        return self.cluster.request("GET", "statefulsets/etcd", group="apis/apps/v1")

    def pod(self, name: str, *values: str) -> str:
        """Return the pod that the StatefulSet controller would create."""
        template = pod_template(*values)
        template["metadata"]["name"] = name
        template["spec"]["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": name}})
        return yaml.safe_dump({"apiVersion": "v1", "kind": "Pod", **template})

    def set_ready(self, name: str, is_ready: bool) -> None:
        status = {"conditions": [{"type": "Ready", "status": str(is_ready)}]}
        self.cluster.request("PATCH", f"pods/{name}/status", {"status": status})

    def create_ready_pods(self, *names: str) -> None:
        for name in names:
            self.cluster.create(self.pod(name))
            self.set_ready(name, True)

    def create_claim(self, name: str) -> None:
        [claim] = render_object("StatefulSet")["spec"]["volumeClaimTemplates"]
        self.cluster.request("POST", "persistentvolumeclaims", {**claim, "metadata": {"name": name}})

    def parent_chart(self, chart: Path, *aliases: str) -> Path:
        parent = Path(self.mktemp()).absolute()
        shutil.copytree(chart, parent / "charts" / "twistedetcd")
        dependencies = [{"name": "twistedetcd", "version": "*", "alias": alias} for alias in aliases]
        metadata = {"apiVersion": "v2", "name": "app", "version": "1.0.0", "dependencies": dependencies}
        (parent / "Chart.yaml").write_text(yaml.safe_dump(metadata))
        return parent

    def released_chart(self) -> Path:
        path = "deploy/helm/twistedetcd"
        return unpack_release(Path(self.mktemp()).absolute(), "0.3.0", path) / path

    def test_chart_passes_a_strict_server_side_dry_run_in_a_restricted_namespace(self) -> None:
        self.cluster.kubectl("create", "serviceaccount", "existing")
        for values in ((), SECURE, OTHER_VALUES, ("replicas=1",)):
            created = self.cluster.create(render(*values), "--dry-run=server")
            self.assertIn("statefulset.apps/etcd created", created)
            pod = self.pod("etcd-0", *values, "serviceAccount.name=existing")
            self.cluster.create(pod, "--dry-run=server")
        misspelled = render().replace("enableServiceLinks", "serviceLinks")
        error = self.assertRaises(AssertionError, self.cluster.create, misspelled, "--dry-run=server")
        self.assertIn("unknown field", str(error))
        request = RangeRequest(key=b"/registry/namespaces/store")
        self.assertEqual(1, self.cluster.store.call("/etcdserverpb.KV/Range", request).count)

    def test_only_a_new_store_needs_a_login_or_consent(self) -> None:
        certificates, no_policy = "tls.clientSecret=client", "networkPolicy.enabled=false"
        for values in ([], ["backup.claim=backups"], [certificates, "tls.clientCertAuth=false"]):
            self.assert_refused(ANONYMOUS, *values)
        self.assert_refused("tls.clientSecret would protect nothing", certificates, no_policy)
        for values in (
            ["auth.rootPasswordSecret=root"],
            [certificates],
            [certificates, no_policy, "tls.peerSecret=peer"],
            [certificates, no_policy, ANONYMOUS],
        ):
            self.cluster.helm("install", *RELEASE, "--dry-run=server", f"--set={','.join(values)}")

        self.upgrade(ANONYMOUS)
        self.cluster.kubectl("delete", "statefulset", "etcd")  # as before a restore, which deletes all claims
        self.upgrade()
        self.cluster.helm("uninstall", "etcd", "--namespace=store")
        self.assert_refused(ANONYMOUS)
        self.create_claim("data-etcd-1")
        self.upgrade()

    def test_upgrade_refuses_to_scale_down_over_a_ready_member(self) -> None:
        self.upgrade("replicas=5", ANONYMOUS)
        self.create_ready_pods("etcd-4")
        self.upgrade("replicas=5", ANONYMOUS)
        self.assert_refused("would stop the voter etcd-4", "replicas=3", ANONYMOUS)
        self.set_ready("etcd-4", False)
        self.upgrade("replicas=3")
        self.assertEqual(3, self.installed()["spec"]["replicas"])

    def test_upgrade_restarts_no_member_while_another_is_down_unless_it_repairs_that_one(self) -> None:
        self.upgrade(ANONYMOUS)
        self.upgrade("podAnnotations.change=1")  # no pod is ready, so there is no quorum to lose
        self.create_ready_pods("etcd-1", "etcd-2")
        self.upgrade("podAnnotations.change=1", "repairRevision=1")  # restarts nothing
        self.assert_refused("not ready: etcd-0;", "podAnnotations.change=2")
        self.assert_refused("set repairRevision=4", "podAnnotations.change=2", "repairRevision=3")
        self.upgrade("podAnnotations.change=2", "repairRevision=4")
        # The value stays in the release, but must not allow the next upgrade too.
        error = self.assertRaises(AssertionError, self.upgrade, "podAnnotations.change=3", reuse=True)
        self.assertIn("not ready: etcd-0;", str(error))
        self.create_ready_pods("etcd-0")
        self.upgrade("podAnnotations.change=3", "replicas=5")
        self.assertEqual({"change": "3"}, self.installed()["spec"]["template"]["metadata"]["annotations"])

    def test_upgrade_can_repair_several_pods(self) -> None:
        self.upgrade("replicas=5", "antiAffinity=required", ANONYMOUS)
        self.create_ready_pods("etcd-0", "etcd-1", "etcd-2")  # there are only three nodes
        self.assert_refused("not ready: etcd-3, etcd-4;", "replicas=5")
        self.upgrade("replicas=5", "repairRevision=2")
        self.assertEqual(2, self.installed()["metadata"]["generation"])

    def test_upgrade_refuses_to_change_what_is_fixed_at_installation(self) -> None:
        self.upgrade(chart=self.released_chart())
        for value, subject in (
            ("tls.peerSecret=peer", "the seeds are"),
            ("clusterDomain=example.org", "the seeds are"),
            ("replicas=1", "the seeds are"),
            ("fullnameOverride=db", "the name is"),
            ("nameOverride=db", "the name is"),
            ("storage.size=20Gi", "storage is"),
            ("storage.className=fast", "storage is"),
        ):
            self.assert_refused(f"{subject} fixed at installation", value)
        self.upgrade("fullnameOverride=etcd", "storage.size=10240Mi")
        self.cluster.kubectl("delete", "statefulset", "etcd")
        self.upgrade("tls.peerSecret=peer")
        self.upgrade("tls.peerSecret=renamed")
        self.assert_refused("the seeds are fixed at installation", "tls.peerSecret=")

    def test_installation_refuses_to_leave_the_claim_of_a_member_unused(self) -> None:
        self.create_claim("data-etcd-4")
        self.assert_refused("would not start the member on the claim data-etcd-4")
        self.upgrade("replicas=5")
        self.upgrade("replicas=3")  # the claims are deleted after scaling down

    def test_release_of_0_3_0_upgrades_in_place_with_its_values(self) -> None:
        self.upgrade(*SECURE, "storage.size=1.5Gi", chart=self.released_chart())
        before = self.installed()
        self.upgrade(reuse=True)
        after = self.installed()
        self.assertEqual(before["metadata"]["uid"], after["metadata"]["uid"])
        self.assertEqual(30, after["spec"]["minReadySeconds"])
        [old], [new] = (one["spec"]["template"]["spec"]["containers"] for one in (before, after))
        changed = {flag.partition("=")[0] for flag in set(new["command"]) ^ set(old["command"])}
        self.assertEqual({"--restore-if-empty", "--cors"}, changed)
        self.upgrade("serviceAccount.create=true", "auth.rootPasswordSecret=root", reuse=True)
        self.assertEqual("etcd", self.installed()["spec"]["template"]["spec"]["serviceAccountName"])

    def test_rendered_manifests_of_0_3_0_upgrade_in_place(self) -> None:
        path = self.cluster.home / "rendered.yaml"
        for chart in (self.released_chart(), CHART):
            path.write_text(run("helm", "template", "etcd", str(chart), "--namespace=store"))
            applied = self.cluster.kubectl("apply", f"--filename={path}")
        self.assertIn("statefulset.apps/etcd configured", applied)
        self.assertNotIn("created", applied)

    def test_subchart_of_0_3_0_keeps_its_name_and_can_get_a_sibling(self) -> None:
        self.upgrade(chart=self.parent_chart(self.released_chart(), "first"))
        uid = self.installed()["metadata"]["uid"]
        self.upgrade(chart=self.parent_chart(CHART, "first"), reuse=True)
        parent = self.parent_chart(CHART, "first", "second")
        self.assert_refused(ANONYMOUS, "second.nameOverride=two", chart=parent)
        self.upgrade("second.nameOverride=two", f"second.{ANONYMOUS}", chart=parent)
        self.assertEqual(uid, self.installed()["metadata"]["uid"])
        self.assert_refused("from etcd-two to etcd-other", "second.nameOverride=other", chart=parent)
