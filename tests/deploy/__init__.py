"""
The unit under systemd, and the image and the chart under a kubelet; `make test-deploy` runs these tests.

`artifacts` fetches and builds what they need, and is the only part that uses the network.  Everything else
runs in a `sandbox`.
"""

from tests.tiers import deploy

tier = deploy
