"""What the S3 target believes of a store's responses."""

from io import BytesIO
from unittest.mock import Mock

from botocore.exceptions import ClientError
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.backup.s3 import S3Target


def refusal(status, code):
    return ClientError({"Error": {"Code": code}, "ResponseMetadata": {"HTTPStatusCode": status}}, "Request")


def page(*keys, **fields):
    return {"Contents": [{"Key": f"etcd/{key}"} for key in keys], **fields}


class S3TargetTests(SynchronousTestCase):
    def setUp(self):
        self.objects, self.framing = {}, b""
        self.client = client = Mock()
        client.upload_fileobj = lambda file, bucket, key, **_: self.objects.update(
            {key: self.framing + file.read()}
        )
        client.get_object = lambda Key, **_: {"Body": Mock(iter_chunks=lambda size: [self.objects[Key]])}
        client.delete_object = lambda Key, **_: self.objects.pop(Key)
        self.target = S3Target("bucket", "etcd/")
        self.patch(S3Target, "_s3_client", client)

    def list_pages(self, *pages):
        self.client.list_objects_v2.side_effect = pages
        return list(self.target.names(""))

    def test_a_listing_continues_until_the_store_says_that_it_is_complete(self):
        first, empty = page("a", IsTruncated=True, NextContinuationToken="1"), page(IsTruncated=True)
        pages = first, empty | {"NextContinuationToken": "2"}, page("b", IsTruncated=False)
        self.assertEqual(["a", "b"], self.list_pages(*pages))
        self.assertEqual("2", self.client.list_objects_v2.call_args.kwargs["ContinuationToken"])

    def test_a_response_that_is_no_listing_is_an_error(self):
        self.assertIn("lacks IsTruncated", str(self.assertRaises(OSError, self.list_pages, {})))

    def test_a_truncated_page_needs_a_new_token(self):
        repeated = page("a", IsTruncated=True, NextContinuationToken="1")
        for pages in [page("a", IsTruncated=True)], [repeated, repeated]:
            self.assertIn("NextContinuationToken", str(self.assertRaises(OSError, self.list_pages, *pages)))

    def test_status_403_means_a_missing_file_only_if_a_listing_agrees(self):
        self.client.get_object = Mock(side_effect=refusal(403, "AccessDenied"))
        for listing, is_missing in (
            (page("a.sha256", IsTruncated=False), True),
            (page("a", IsTruncated=False), False),
            (refusal(403, "AccessDenied"), False),
        ):
            self.client.list_objects_v2.side_effect = [listing]
            error = self.assertRaises(OSError, list, self.target.read("a"))
            self.assertEqual(is_missing, isinstance(error, FileNotFoundError))

    @extended
    def test_a_store_that_changes_uploads_gets_no_backup_file(self):
        self.framing = b"3e\r\n"
        error = self.assertRaises(OSError, self.target.write, "member/a", BytesIO(b"content"))
        self.assertIn("AWS_REQUEST_CHECKSUM_CALCULATION=when_required", str(error))
        self.assertEqual({}, self.objects)
        self.framing = b""
        self.target.write("member/a", BytesIO(b"content"))
        self.assertEqual({"etcd/member/a": b"content"}, self.objects)

    @extended
    def test_a_bucket_that_forbids_deletion_keeps_one_file_of_that_check(self):
        self.client.delete_object, self.framing = Mock(side_effect=refusal(403, "AccessDenied")), b"3e\r\n"
        for _ in range(3):
            self.assertRaises(OSError, self.target.write, "member/a", BytesIO())
        self.assertEqual(1, len(self.objects))
