"""In the container image, a member follows the conventions of Bitnami's."""

import errno
import os
import re
import subprocess
from pathlib import Path
from typing import Any
from unittest import mock

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from twistedetcd.cli.daemon import image
from twistedetcd.config import Config, parse
from twistedetcd.errors import ConfigError

ROOT = Path(__file__).resolve().parents[3]
ENTRY_POINT = ROOT / "deploy/entrypoint.sh"


class ImageTests(SynchronousTestCase):
    def setUp(self) -> None:
        root = Path(self.mktemp()).absolute()
        self.ours, self.bitnami, self.mounts = root / "ours", root / "bitnami/etcd/data", root / "mounts"
        self.bitnami.parent.mkdir(parents=True)
        self.patch(image, "BITNAMI_DATA", self.bitnami)
        self.patch(image, "_MOUNTS", self.mounts)
        self.file = root / "etcd.yaml"
        self.patch(image, "BITNAMI_CONFIG_FILE", self.file)

    def configure(self, *flags: str, **variables: str) -> Config:
        environment = {image.DATA_DIRS_VARIABLE: str(self.ours), **variables}
        config = parse(flags, image.flag_variables(environment), lambda path: Path(path).read_text())
        return image.with_image_settings(config, environment)

    def refusal(self, **variables: str) -> str:
        return str(self.assertRaises(ConfigError, self.configure, **variables))

    def add_data(self, directory: Path) -> None:
        (directory / "member/wal").mkdir(parents=True)
        (directory / "member/wal/0.wal").touch()

    def test_empty_volume_is_used_only_if_it_would_hold_the_data_directory(self) -> None:
        for mount, expected in (
            ("/", self.ours),
            (self.bitnami.parent / "conf", self.ours),
            (self.bitnami.parent, self.bitnami),
            (self.bitnami.parent.parent, self.bitnami),
        ):
            self.mounts.write_text(f"/dev/sda {mount} ext4 rw 0 0\n")
            self.assertEqual(str(expected), self.configure().data_dir)

    def test_volume_that_cannot_be_inspected_is_not_taken_for_absent(self) -> None:
        self.add_data(self.bitnami)
        stat = os.stat

        def fail_for_the_volume(path: Any, **options: Any) -> os.stat_result:
            if path == self.bitnami:
                raise OSError(errno.EIO, "Input/output error")
            return stat(path, **options)

        with mock.patch("os.stat", fail_for_the_volume):
            self.assertIn("Input/output error", self.refusal())

    def test_directory_that_is_named_or_holds_data_comes_before_the_volume(self) -> None:
        self.add_data(self.bitnami)
        self.assertEqual(str(self.bitnami), self.configure().data_dir)
        self.assertEqual("named", self.configure("--data-dir=named").data_dir)
        self.add_data(self.ours)
        config = self.configure()
        self.assertEqual(str(self.ours), config.data_dir)
        self.assertIn(str(self.bitnami), config.warnings[0])

    def test_variable_that_names_an_empty_directory_beside_the_data_of_the_volume_is_refused(self) -> None:
        self.assertEqual("named", self.configure(ETCD_DATA_DIR="named").data_dir)
        self.add_data(self.bitnami)
        for path in (self.ours, self.bitnami.parent):
            self.assertIn(f"{self.bitnami} holds", self.refusal(ETCD_DATA_DIR=str(path)))
        self.add_data(self.ours)
        for path in (self.ours, self.bitnami):
            self.assertEqual(str(path), self.configure(ETCD_DATA_DIR=str(path)).data_dir)

    def test_setting_that_only_bitnamis_scripts_read_is_refused_with_the_variable_to_use(self) -> None:
        for name, ours in (
            ("ETCD_CFG_CERT_FILE", "ETCD_CERT_FILE"),
            ("ETCD_CFG_CLIENT_CERT_FILE", "ETCD_CERT_FILE"),
            ("ETCD_CFG_CLIENT_CERT_AUTH", "ETCD_CLIENT_CERT_AUTH"),
            ("ETCD_CFG_PEER_CLIENT_CERT_AUTH", "ETCD_PEER_CLIENT_CERT_AUTH"),
            ("ETCD_CLIENT_CERT_AUTH_FILE", "ETCD_CLIENT_CERT_AUTH"),
            ("ETCD_LISTEN_CLIENT_URLS_FILE", "ETCD_LISTEN_CLIENT_URLS"),
            ("ETCD_START_FROM_SNAPSHOT_FILE", "ETCD_START_FROM_SNAPSHOT"),
        ):
            self.assertIn(f"{ours} instead of {name}", self.refusal(**{name: "x"}))
            self.configure(**{name: ""})

    def test_variables_of_a_kubernetes_service_named_etcd_cfg_are_not_refused(self) -> None:
        self.configure(ETCD_CFG_PORT="tcp://10.0.0.1:2379", ETCD_CFG_SERVICE_HOST="10.0.0.1")

    def test_bitnamis_configuration_file_is_refused_unless_a_file_is_named(self) -> None:
        self.file.write_text("name: m1")
        self.assertIn(f"ETCD_CONFIG_FILE={self.file}", self.refusal())
        self.assertEqual("m1", self.configure(ETCD_CONFIG_FILE=str(self.file)).name)
        refusal = self.refusal(ETCD_CONFIG_FILE=str(self.file), ETCD_CFG_AUTO_TLS="true")
        self.assertIn(f"move ETCD_CFG_AUTO_TLS to {self.file}", refusal)

    def test_empty_password_variable_is_no_consent_to_anonymous_clients(self) -> None:
        for consent in ({}, {"ALLOW_NONE_AUTHENTICATION": ""}):
            self.assertIn("ETCD_ROOT_PASSWORD is empty", self.refusal(ETCD_ROOT_PASSWORD="", **consent))
        self.assertEqual((), self.configure(ETCD_ROOT_PASSWORD="", ALLOW_NONE_AUTHENTICATION="yes").warnings)
        self.assertEqual((), self.configure(ETCD_ROOT_PASSWORD="", ETCD_ROOT_PASSWORD_FILE="b").warnings)

    def test_existing_store_starts_with_a_warning_if_the_password_variable_is_empty(self) -> None:
        self.add_data(self.ours)
        config = self.configure(ETCD_ROOT_PASSWORD="")
        self.assertEqual("", config.root_password)
        [warning] = config.warnings
        self.assertIn("ETCD_ROOT_PASSWORD is empty", warning)

    def test_password_variable_applies_unless_there_is_a_file(self) -> None:
        config = self.configure(ETCD_ROOT_PASSWORD="hunter2\n")
        self.assertEqual("hunter2", config.root_password)
        self.assertEqual((), config.warnings)
        self.assertEqual(
            "", self.configure(ETCD_ROOT_PASSWORD="a", ETCD_ROOT_PASSWORD_FILE="b").root_password
        )
        self.assertRaises(ConfigError, self.configure, ETCD_ROOT_PASSWORD="x" * 73)

    def test_empty_cluster_without_a_password_is_refused_only_if_anonymous_clients_are_forbidden(
        self,
    ) -> None:
        for value in ("no", "False", "0", "off"):
            for password in ({}, {"ETCD_ROOT_PASSWORD": ""}):
                refusal = self.refusal(ALLOW_NONE_AUTHENTICATION=value, **password)
                self.assertRegex(refusal, "ETCD_ROOT_PASSWORD.*ALLOW_NONE_AUTHENTICATION=yes")
        for value in ("yes", "True", "1", ""):
            self.assertEqual((), self.configure(ALLOW_NONE_AUTHENTICATION=value).warnings)

    def test_example_dockerfile_finds_the_data_of_a_member_that_has_its_own_flags(self) -> None:
        text = (ROOT / "docs/examples/Dockerfile").read_text()
        [candidates] = re.findall(rf"{image.DATA_DIRS_VARIABLE}=(\S+)", text)
        self.assertIn("{name}.etcd", candidates.split(":"))

    def test_example_image_needs_a_password_for_a_new_store(self) -> None:
        [line] = re.findall(r"^ENV (.*)", (ROOT / "docs/examples/Dockerfile").read_text(), re.MULTILINE)
        variables = dict(word.split("=") for word in line.split())
        self.assertIn(image.DATA_DIRS_VARIABLE, variables)
        variables["ETCD_DATA_DIR"] = str(self.ours)
        self.assertIn("set a password", self.refusal(**variables))
        self.assertEqual("a", self.configure(ETCD_ROOT_PASSWORD="a", **variables).root_password)

    def test_refusal_and_warning_name_the_value_of_the_chart(self) -> None:
        self.assertIn("auth.allowAnonymous=true", self.refusal(ALLOW_NONE_AUTHENTICATION="no"))
        self.add_data(self.ours)
        [warning] = self.configure(ALLOW_NONE_AUTHENTICATION="no").warnings
        self.assertIn("auth.allowAnonymous=true", warning)

    def outcome_without_anonymous_clients(self, *flags: str, **variables: str) -> str:
        try:
            config = self.configure(*flags, ALLOW_NONE_AUTHENTICATION="no", **variables)
        except ConfigError as error:
            self.assertIn("ALLOW_NONE_AUTHENTICATION", str(error))
            return "refuses"
        if "ALLOW_NONE_AUTHENTICATION" in config.empty_cluster_refusal:
            return "refuses unless it finds data"
        return "warns" if "ALLOW_NONE_AUTHENTICATION" in "".join(config.warnings) else "starts"

    def test_member_without_a_password_may_get_data_but_begins_no_empty_cluster(self) -> None:
        member = ("--name=a", "--initial-advertise-peer-urls=http://a:1")
        two_members, auto = "--initial-cluster=a=http://a:1,b=http://b:1", "--initial-cluster-state=auto"
        later = "refuses unless it finds data"
        for flags, expected in (
            ([two_members], "refuses"),
            ([auto, two_members], later),
            (["--initial-cluster-state=existing", two_members], later),
            (["--restore-if-empty=latest", "--backup-to=/backups"], later),
            (["--root-password-file=password"], "starts"),
        ):
            self.assertEqual(expected, self.outcome_without_anonymous_clients(*member, *flags), flags)
        self.assertEqual("starts", self.outcome_without_anonymous_clients(ETCD_ROOT_PASSWORD="hunter2"))
        self.add_data(self.ours)
        self.assertEqual(later, self.outcome_without_anonymous_clients())

    def test_client_certificates_replace_the_password_only_on_urls_with_tls(self) -> None:
        tls = ("--cert-file=cert", "--key-file=key", "--advertise-client-urls=https://a:1")
        for urls, ca, expected in (
            ("https://0.0.0.0:1", "ca", "starts"),
            ("https://0.0.0.0:1,http://127.0.0.1:2", "ca", "warns"),
            ("http://0.0.0.0:1", "ca", "refuses"),
            ("https://0.0.0.0:1", "", "refuses"),
        ):
            flags = (*tls, f"--listen-client-urls={urls}", f"--trusted-ca-file={ca}")
            self.assertEqual(expected, self.outcome_without_anonymous_clients(*flags), flags)

    def test_start_from_a_snapshot_is_refused_while_there_is_no_data(self) -> None:
        self.configure(ETCD_START_FROM_SNAPSHOT="no")
        for value in ("yes", "TRUE", "1"):
            self.assertRaises(ConfigError, self.configure, ETCD_START_FROM_SNAPSHOT=value)
        self.add_data(self.ours)
        self.configure(ETCD_START_FROM_SNAPSHOT="yes")

    def test_owner_is_that_of_the_innermost_directory_unless_root_has_files_there(self) -> None:
        if os.geteuid() != 0:
            raise SkipTest("needs root, to change the owner of files")
        os.chown(self.bitnami.parent, 5, 6)
        self.assertEqual((5, 6), image.bitnami_volume_owner(str(self.bitnami)))
        self.assertIsNone(image.bitnami_volume_owner(str(self.ours)))
        self.add_data(self.bitnami)
        for path in self.bitnami.rglob("*"):
            os.chown(path, 1001, 0)
        self.assertEqual((1001, 0), image.bitnami_volume_owner(str(self.bitnami)))
        (self.bitnami / "member/wal/1.wal").touch()
        self.assertIsNone(image.bitnami_volume_owner(str(self.bitnami)))


class EntryPointTests(SynchronousTestCase):
    def received(self, name: str, *arguments: str, **variables: str) -> str:
        """Run the entry point with a fake server, and return a variable that the server receives."""
        programs = Path(self.mktemp()).absolute()
        programs.mkdir()
        for program, script in (("twistedetcd", f'echo "${name}"'), ("id", "echo 1001")):
            (programs / program).write_text(f"#!/bin/sh\n{script}\n")
            (programs / program).chmod(0o755)
        environment = {"PATH": str(programs), **variables}
        return subprocess.check_output(
            ["/bin/sh", ENTRY_POINT, *arguments], env=environment, text=True
        ).strip()

    def client_urls(self, listen: str, advertise: str, *arguments: str) -> list[str]:
        variables = {"ETCD_LISTEN_CLIENT_URLS": listen, "ETCD_ADVERTISE_CLIENT_URLS": advertise}
        return [self.received(name, *arguments, **variables) for name in variables]

    def test_anonymous_clients_need_consent_only_where_the_image_chooses_the_client_url(self) -> None:
        name = image.ALLOW_NONE_VARIABLE
        for arguments, variables, expected in (
            ([], {}, "no"),
            ([], {name: "", "ETCD_LISTEN_CLIENT_URLS": ""}, "no"),
            ([], {name: "yes"}, "yes"),
            ([], {"ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379"}, ""),
            ([], {"ETCD_CONFIG_FILE": "etcd.yaml"}, ""),
            (["--name=m1"], {}, ""),
            (["run", "--", "gunicorn"], {}, ""),
        ):
            self.assertEqual(expected, self.received(name, *arguments, **variables), (arguments, variables))

    def test_run_is_an_argument_of_the_server(self) -> None:
        self.assertEqual(["", ""], self.client_urls("", "", "run", "--", "gunicorn"))

    def test_advertised_url_has_a_default_only_beside_the_default_listening_url(self) -> None:
        default, other = "http://0.0.0.0:2379", "https://10.0.0.1:2379"
        for listen in ("", default):
            self.assertEqual([default, "http://127.0.0.1:2379"], self.client_urls(listen, advertise=""))
            self.assertEqual([default, other], self.client_urls(listen, advertise=other))
        self.assertEqual([other, ""], self.client_urls(other, advertise=""))
