"""A logged exception keeps its newlines, so an error must not repeat a client's text as it is."""

from google.protobuf.descriptor import FieldDescriptor

from tests.api.rpc.test_lock import QueueCase
from twistedetcd.config.kinds import parse_url
from twistedetcd.pb.services import METHODS
from twistedetcd.util.descriptors import is_repeated

TEXT = "ann\nforged"
VALUE_BY_TYPE = {FieldDescriptor.TYPE_STRING: TEXT, FieldDescriptor.TYPE_BYTES: TEXT.encode()}


def requests_with_text(request_class):
    """Yield a request for each field that can hold text, and one with text in all of them."""
    values = {}
    for field in request_class.DESCRIPTOR.fields:
        if field.type in VALUE_BY_TYPE:
            value = VALUE_BY_TYPE[field.type]
            values[field.name] = [value] if is_repeated(field) else value
            yield request_class(**{field.name: values[field.name]})
    if len(values) > 1:
        yield request_class(**values)


class ClientTextTests(QueueCase):
    def send(self, path, request):
        if self.methods[path.encode()].unary is None:
            return self.start(path, request)
        call = self.begin(path, request)
        self.running.end_turn()
        return call

    def test_no_method_fails_with_a_line_that_its_client_wrote(self):
        errors = []
        for path in map(bytes.decode, self.methods):
            calls = [self.send(path, request) for request in requests_with_text(METHODS[path].request)]
            errors += [(path, call.status[1]) for call in calls if call.status]
        self.assertTrue(errors)
        self.assertEqual([], [(path, message) for path, message in errors if "\nforged" in message])

    def test_error_for_an_invalid_peer_url_has_one_line(self):
        for start in ("", "http://a", "http://a:1/"):
            error = self.assertRaises(ValueError, parse_url, start + TEXT)
            self.assertNotIn("\n", str(error))
