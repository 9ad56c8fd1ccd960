"""The manual's policy and lifecycle rules for a bucket with Object Lock, on a real S3 server."""

import json
import re
import subprocess
import sys
import time
from datetime import UTC, datetime
from io import BytesIO
from pathlib import Path

import boto3
from botocore.exceptions import ClientError
from twisted.trial.unittest import SynchronousTestCase

from tests.backup.case import utl
from tests.interop.backing_up import SeaweedFSMixin, put, served_state, stored_state, wait_for_log
from tests.interop.fork_server import ROOT
from tests.interop.servers import our_server
from tests.tiers import if_long
from twistedetcd.backup.targets import open_target

MEMBER_KEY = {"accessKey": "member", "secretKey": "secret-of-the-member"}


def read_manual():
    """Return the policy and the lifecycle rules."""
    text = (ROOT / "docs/backup.md").read_text()
    return map(json.loads, re.findall(r"```json\n(.*?)```", text, re.S))


@if_long
class ObjectLockTests(SeaweedFSMixin, SynchronousTestCase):
    bucket_options = (("ObjectLockEnabledForBucket", True),)

    def build_s3_config(self):
        config = super().build_s3_config()
        config["identities"].append({"name": "member", "credentials": [MEMBER_KEY], "actions": []})
        return config

    def test_a_member_can_hide_its_backup_but_not_destroy_it_and_the_manual_brings_it_back(self):
        administrator, (policy, lifecycle) = boto3.Session().client("s3"), read_manual()
        # SeaweedFS reads no user's policy from its configuration, so the bucket grants the same.
        policy["Statement"] = [one | {"Principal": "*"} for one in policy["Statement"]]
        administrator.put_bucket_policy(Bucket="backups", Policy=json.dumps(policy))
        administrator.put_bucket_lifecycle_configuration(Bucket="backups", LifecycleConfiguration=lifecycle)
        rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 14}}
        administrator.put_object_lock_configuration(
            Bucket="backups", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
        )
        with self.using_credentials(*MEMBER_KEY.values()):
            server = our_server(self.mktemp())
            self.addCleanup(server.clean_up)
            wait_for_log(server.start(f"--backup-to={self.source}"), "saved backup snapshot")
            put(server)
            state = served_state(server)
            server.stop()
            self.assertNotIn("backup failed", server.log.read_text())
            time.sleep(1.1)  # S3's times have whole seconds.
            before_attack = datetime.now(UTC).isoformat()
            time.sleep(1.1)
            self.attack()
        self.assertEqual([], list(open_target(self.source).names("")))
        copy, restored = Path(self.mktemp()).absolute(), self.mktemp()
        script = ROOT / "docs/examples/copy_bucket_at.py"
        subprocess.run([sys.executable, script, "backups", before_attack, copy], check=True)
        utl("backup", "restore", copy / "some/prefix", "--output", restored)
        self.assertEqual(state, stored_state(restored))

    def attack(self):
        member, target = boto3.Session().client("s3"), open_target(self.source)
        for name in list(target.names("")):
            file = {"Bucket": "backups", "Key": f"some/prefix/{name}"}
            version = member.head_object(**file)["VersionId"]
            self.assertRaises(ClientError, member.delete_object, VersionId=version, **file)
            target.write(name, BytesIO(b"ransom"))
            target.delete(name)
        self.assertRaises(ClientError, member.delete_bucket_lifecycle, Bucket="backups")
