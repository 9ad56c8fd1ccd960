"""The edge cases of backup storage."""

import os
from io import BytesIO
from itertools import product
from pathlib import Path
from unittest.mock import Mock, patch

import boto3
from botocore.response import StreamingBody
from twisted.trial.unittest import SynchronousTestCase

from tests.backup.test_s3 import page, refusal
from twistedetcd.backup import environment, targets
from twistedetcd.backup.s3 import S3Target
from twistedetcd.backup.targets import RetryingTarget, open_target


class DirectoryTests(SynchronousTestCase):
    def setUp(self):
        self.root = Path(self.mktemp())
        self.target = open_target(str(self.root))

    def test_listing_filters_nested_names_and_skips_lost_and_found(self):
        names = ["a", "b/a", "b/b", "b/c", "c", "z/y/x"]
        for name in *names, "lost+found/1":
            self.target.write(name, BytesIO())
        for after, prefix in product(["", *names], ("", "b", "c")):
            expected = [name for name in names if name > after and name.startswith(prefix)]
            self.assertEqual(expected, sorted(self.target.names("", after, prefix)))

    def test_deletion_can_be_repeated_and_removes_empty_directories(self):
        self.target.write("a/b/c", BytesIO())
        for _ in range(2):
            self.target.delete("a/b/c")
            self.assertEqual([], list(self.root.iterdir()))

    def test_file_is_read_from_an_offset_in_chunks_of_one_mib(self):
        self.target.write("a", BytesIO(bytes(2**20 + 10)))
        self.assertEqual([2**20, 7], list(map(len, self.target.read("a", 3))))

    def test_write_needs_space_only_for_the_rest_of_its_content(self):
        content = BytesIO(bytes(10))
        content.seek(3)
        with patch.object(targets, "require_free_space") as require:
            self.target.write("a", content)
        _, _, size_bytes, _, reserve_bytes = require.call_args.args
        self.assertEqual((7, 0), (size_bytes, reserve_bytes))

    def test_staged_snapshot_leaves_128_mib_for_the_wal(self):
        with patch.object(environment, "require_free_space") as require:
            environment.create_staging_file(".", 10).close()
        self.assertEqual(2**27, require.call_args.args[-1])

    def test_listing_is_repeated_unless_the_error_is_permanent(self):
        for error, delays in (OSError, [0.2, 1, 3]), (PermissionError, []), (FileNotFoundError, []):
            slept = []
            self.assertRaises(
                error, RetryingTarget(Mock(names=Mock(side_effect=error)), slept.append).names, ""
            )
            self.assertEqual(delays, slept)


class BucketTests(SynchronousTestCase):
    def setUp(self):
        self.session = Mock()
        self.patch(boto3, "Session", self.session)
        self.client, self.target = self.session.return_value.client.return_value, S3Target("bucket", "etcd/")

    def test_client_has_the_region_of_the_environment_and_bounds_each_request(self):
        with patch.dict(os.environ, AWS_REGION="north"):
            self.target.delete("a")
        self.assertEqual("north", self.session.call_args.kwargs["region_name"])
        config = self.session().client.call_args.kwargs["config"]
        self.assertEqual(
            105, config.retries["total_max_attempts"] * (config.connect_timeout + config.read_timeout)
        )

    def test_credentials_are_read_again_only_after_they_were_refused(self):
        self.target.delete("a")
        credentials = self.session.call_args.kwargs["botocore_session"].get_credentials()
        search = self.enterContext(patch("botocore.credentials.create_credential_resolver"))
        for status, code in (
            (400, "ExpiredToken"),
            (401, "Unauthorized"),
            (403, "AccessDenied"),
            (404, "NoSuchKey"),
            (503, "SlowDown"),
        ):
            search.reset_mock()
            self.client.delete_object.side_effect = [refusal(status, code), None]
            error = self.assertRaises(OSError, self.target.delete, "a")
            self.assertIn(f"{code}: 's3://bucket/etcd/a'", str(error))
            self.assertEqual(status == 404, isinstance(error, FileNotFoundError))
            self.target.delete("a")
            credentials.get_frozen_credentials()
            self.assertEqual(status < 404, search.called)

    def test_refused_client_is_replaced_only_when_its_settings_change(self):
        self.client.delete_object.side_effect = refusal(403, "AccessDenied")
        paths = {name: self.mktemp() for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE")}

        def count_new_clients():
            self.session.reset_mock()
            for _ in range(3):
                self.assertRaises(OSError, self.target.delete, "a")
            return self.session.call_count

        with patch.dict(os.environ, paths):
            self.assertEqual(1, count_new_clients())
            for path in paths.values():
                Path(path).write_text("[default]")
                self.assertEqual(1, count_new_clients())
            os.environ["AWS_REGION"] = "south"
            self.assertEqual(1, count_new_clients())

    def test_file_is_read_from_an_offset_in_chunks_of_one_mib(self):
        for offset, header in ((), None), ((3,), "bytes=3-"):
            self.client.get_object.return_value = {"Body": StreamingBody(BytesIO(bytes(2**20 + 7)), None)}
            self.assertEqual([2**20, 7], list(map(len, self.target.read("a", *offset))))
            self.assertEqual(header, self.client.get_object.call_args.kwargs.get("Range"))

    def test_listing_starts_after_a_name_even_if_the_store_ignores_that(self):
        self.client.list_objects_v2.return_value = page("d/x1", "d/x2", "d/x3", IsTruncated=False)
        self.assertEqual(["x3"], list(self.target.names("d/", "x2", "x")))
        self.client.list_objects_v2.assert_called_with(
            Bucket="bucket", Prefix="etcd/d/x", StartAfter="etcd/d/x2"
        )

    def test_upload_check_that_has_vanished_is_repeated_beside_the_file(self):
        self.client.get_object.side_effect = refusal(404, "NoSuchKey")
        for count, directory in enumerate(("one/", "other/a/"), 1):
            self.assertRaises(FileNotFoundError, self.target.write, directory + "file", BytesIO())
            upload = self.client.upload_fileobj
            self.assertEqual(count, upload.call_count)
            self.assertRegex(upload.call_args.args[2], f"^etcd/{directory}upload-check-[0-9a-f]{{16}}$")
            self.assertFalse(upload.call_args.kwargs["Config"].use_threads)
