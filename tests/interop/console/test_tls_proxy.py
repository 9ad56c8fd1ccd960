"""The console behind nginx, which ends TLS and serves the member under a path."""

import socket
from pathlib import Path

from tests.backup.case import utl
from tests.interop.clusters import Members
from tests.interop.console.case import NARROW, WIDE, BrowserCase, SingleMemberCase, WriteSteps, expect
from tests.interop.containers import require
from tests.interop.deployment.test_load_balancers import ARGUMENTS, NGINX_CONF
from tests.interop.servers import ENVIRONMENT, Server, free_ports, wait_until
from tests.tiers import if_long
from twistedetcd import sync
from twistedetcd.client.txn import delete, prefix

HOST = "console.test"
SITE = """
server {
    listen 127.0.0.1:%(port)d ssl;
    ssl_certificate %(cert_file)s;
    ssl_certificate_key %(key_file)s;
    location /prod/ { proxy_pass http://%(member)s/; %(settings)s }
}
"""


class ProxySteps:
    # Chromium has no flag that adds a CA.
    browser_flags = (f"--host-resolver-rules=MAP {HOST} 127.0.0.1", "--ignore-certificate-errors")
    settings = ""

    def start_proxy(self):
        require("nginx")
        [port] = free_ports(1)
        cert_file, key_file = self.members.authority.issue("proxy", [HOST])
        home = Path(self.mktemp()).absolute()
        home.mkdir()
        files = {"cert_file": cert_file, "key_file": key_file}
        site = SITE % {"port": port, "member": self.endpoint, "settings": self.settings, **files}
        (home / "nginx.conf").write_text(NGINX_CONF)
        (home / "etcd.conf").write_text(site)
        proxy = Server(home, ["nginx", *ARGUMENTS["nginx"]], port, use_exec=True)
        proxy.environment = {"PATH": ENVIRONMENT["PATH"]}
        self.addCleanup(proxy.clean_up)
        proxy.run()

        def is_listening():
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        wait_until(is_listening, "the proxy", proxy.log)
        self.url = f"https://{HOST}:{port}/prod/console/"


@if_long
class TLSProxyTests(ProxySteps, SingleMemberCase):
    def test_user_logs_in_and_edits_and_the_error_page_of_the_proxy_is_described(self):
        self.start_proxy()
        self.client.put("/app/color", "red")
        self.enable_auth()
        self.page.goto(self.url.removesuffix("/"))
        self.log_in("root")
        self.expect_text("WAL fsync latency")
        self.visit("keys?prefix=/app/&key=/app/color")
        self.click("Edit")
        self.dialog.locator("textarea").fill("blue")
        self.click("Save")
        expect(self.value).to_have_text("blue")
        self.assertEqual({b"/app/color": b"blue"}, self.values("/app/"))

        banner = self.page.locator("#banner")
        self.members.kill("m1")
        expect(banner).to_contain_text("A proxy responded with status 502")
        expect(self.page.locator("body")).not_to_contain_text("<html>")
        self.screenshot("bad-gateway")
        self.members.start()
        expect(banner).to_be_empty()
        self.assertEqual([], self.problems)


class ForwardedHostTests(TLSProxyTests):
    settings = "proxy_set_header Host $http_host;"


@if_long
class RestoredClusterTests(ProxySteps, WriteSteps, BrowserCase):
    """Three members with revisions beyond 32 bits.  The proxy leads to a follower."""

    def start_cluster(self):
        source = Members(self.mktemp(), ["m1"], tls=False)
        self.stack.callback(source.clean_up)
        source.start()
        snapshot = source.home / "snapshot.db"
        self.members, self.endpoint = source, source["m1"].endpoint
        self.run_command(f"twistedetcdctl snapshot save {snapshot.name}")
        source.stop("m1")
        self.members = members = Members(self.mktemp(), flags=["--enable-console"])
        self.stack.callback(members.clean_up)
        for name, server in members.servers.items():
            identity = [f"--name={name}", f"--initial-advertise-peer-urls={members.peer_url(name)}"]
            place = [f"--data-dir={server.data}", members.initial_cluster_flag]
            utl(
                "snapshot",
                "restore",
                snapshot,
                *identity,
                *place,
                f"--bump-revision={2**39}",
                "--mark-compacted",
            )
        members.start()
        self.endpoint = members[min(members.servers.keys() - {members.leader()})].endpoint
        self.client = self.stack.enter_context(sync.connect(self.endpoint))
        return self.endpoint

    def test_stopped_revert_is_finished_by_its_command_and_by_its_button(self):
        self.start_proxy()
        for under, viewport in (("/wide/", WIDE), ("/narrow/", NARROW)):
            self.page.set_viewport_size(viewport)
            expected = self.fill(under, 800)
            mistake = self.client.txn([], [delete(*prefix(under))]).header.revision
            self.assertGreater(mistake, 2**32)
            self.preview_revert(under, mistake - 1)
            self.stop_in_write(3, "Revert 800 keys")
            self.expect_dialog(
                "256 confirmed keys", f"revert to revision {mistake} until the next compaction"
            )
            command = self.download_unwritten_keys()
            self.screenshot(f"proxied-{under.strip('/')}")
            self.client.compact(self.client.put(f"{under}700", "theirs"))
            expected[f"{under}700".encode()] = b"theirs"
            if viewport is WIDE:
                report = self.run_command(self.run_command(command).splitlines()[-1], status=1)
                self.assertIn(f"conflict {under}700", report)
            else:
                self.press("Finish")
                self.expect_dialog("Reverted 799 keys", f"modified by a later write.{under}700")
            self.press("Close")
            self.assertEqual(expected, self.read(under))
        self.assertEqual([], self.problems)
