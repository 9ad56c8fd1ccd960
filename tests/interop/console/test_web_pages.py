"""What pages in Chromium can do to a member that has neither ``--cors`` nor ``--host-whitelist``."""

import ssl
import threading
from http.server import ThreadingHTTPServer

from tests.certificates import Authority
from tests.interop.clusters import Members
from tests.interop.console.case import BasicAuthProxy, BrowserCase
from tests.tiers import if_long
from twistedetcd import sync

USE_STORE = """async (url) => {
  const post = (path, body, options) => fetch(`${url}/v3/kv/${path}`, { method: "POST", body, ...options })
    .then((response) => response.text(), String);
  const put = JSON.stringify({ key: btoa("written") });
  const create = JSON.stringify({ create_request: { key: btoa("k"), start_revision: 1 } });
  const watch = new Promise((resolve) => {
    const socket = new WebSocket(`${url.replace("http", "ws")}/v3/watch`);
    socket.onopen = () => socket.send(create);
    socket.onmessage = ({ data }) => data.includes("events") && resolve(data);
    socket.onclose = () => resolve("closed");
  });
  await post("put", put, { mode: "no-cors" });
  await post("put", put, { mode: "no-cors", referrerPolicy: "no-referrer" });
  const read = [await post("range", JSON.stringify({ key: btoa("k") })), await watch];
  return read.map((text) => text.includes(btoa("secret")));
}"""


@if_long
class WebPageTests(BrowserCase):
    """The browser resolves every name under ``.example`` to the member, as after DNS rebinding."""

    def start_cluster(self):
        members = Members(self.mktemp(), ["m1"], flags=["--enable-console"], tls=False)
        self.stack.callback(members.clean_up)
        members.start()
        self.endpoint, self.peer_url = members["m1"].endpoint, members.peer_url("m1")
        self.port = self.endpoint.rpartition(":")[2]
        self.client = self.stack.enter_context(sync.connect(self.endpoint))
        self.client.put("k", "secret")
        self.browser_flags = [
            f"--host-resolver-rules=MAP *.example 127.0.0.1, MAP localhost:12379 {self.endpoint}",
            "--no-proxy-server",
            "--ignore-certificate-errors",
        ]
        return self.endpoint

    def use_store(self, page_host, api_host):
        """Return whether a page has read, watched and written."""
        self.page.goto(f"http://{page_host}/version")
        return [*self.page.evaluate(USE_STORE, f"http://{api_host}"), bool(self.client.delete("written"))]

    def test_only_the_members_own_page_can_use_the_store(self):
        rebound = f"rebound.example:{self.port}"
        self.assertEqual([True, True, True], self.use_store(self.endpoint, self.endpoint))
        self.assertEqual([False, False, False], self.use_store(rebound, self.endpoint))
        self.assertEqual([False, False, False], self.use_store(rebound, rebound))

    def test_rebound_page_cannot_use_the_peer_port(self):
        self.page.goto(self.peer_url.replace("127.0.0.1", "rebound.example") + "/version")
        status = "async ([path, options]) => (await fetch(path, options)).status"
        self.assertEqual(403, self.page.evaluate(status, ["/members/promote/1", {"method": "POST"}]))

    def test_console_works_directly_through_a_forwarded_port_and_behind_an_https_proxy(self):
        proxy = self.stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), BasicAuthProxy))
        proxy.member, proxy.tokens = self.endpoint, set()
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(*Authority(self.mktemp()).issue("proxy", ["proxy.example"]))
        proxy.socket = context.wrap_socket(proxy.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        self.stack.callback(proxy.shutdown)
        behind_proxy = f"https://ops:proxy@proxy.example:{proxy.server_port}/prod"
        for url in (f"http://{self.endpoint}", "http://localhost:12379", behind_proxy):
            self.page.goto(f"{url}/console/#/keys")
            self.rows.get_by_text("k", exact=True).click()
            self.expect_text("secret")

    def test_console_under_an_unknown_name_says_which_flag_to_set(self):
        self.page.goto(f"http://etcd.example:{self.port}/console/")
        self.expect_text("add its origin to --cors")
        self.screenshot("refused")
