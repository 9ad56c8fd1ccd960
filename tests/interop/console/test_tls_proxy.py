"""The console behind nginx, which ends TLS and serves the member under a path."""

import socket
from pathlib import Path

from tests.interop.console.case import SingleMemberCase, expect
from tests.interop.containers import require
from tests.interop.deployment.test_load_balancers import ARGUMENTS, NGINX_CONF
from tests.interop.servers import ENVIRONMENT, Server, free_ports, wait_until
from tests.tiers import if_long

HOST = "console.test"
SITE = """
server {
    listen 127.0.0.1:%(port)d ssl;
    ssl_certificate %(cert_file)s;
    ssl_certificate_key %(key_file)s;
    location /prod/ { proxy_pass http://%(member)s/; %(settings)s }
}
"""


@if_long
class TLSProxyTests(SingleMemberCase):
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
