"""
The unit under systemd, the image under Docker, and the chart under a kubelet; `make test-deploy` runs them.

`artifacts` fetches and builds what they need, and is the only part that uses the network.  Everything else
runs in a `sandbox`.
"""

from tests.tiers import deploy

tier = deploy
