"""Every warning is a few sentences with at most one command."""

import ast
import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

import twistedetcd
from tests.server.warning_texts import UNKNOWN, WORDS_MAX, find_arguments, find_literals, is_brief
from tests.tiers import extended

PACKAGE = Path(twistedetcd.__file__).parent
WRITER_BY_FORWARDER = {
    "backup/rehearsal.py": "backup/rehearsal.py",
    "server/warnings/conditions.py": "server/auto/rivals.py",
}
"""The modules that pass on a finished text, each with the module that writes it."""


def read_arguments(function_name, keyword):
    """Return the module and the text of every call in the package."""
    sources = {str(path.relative_to(PACKAGE)): path.read_text() for path in PACKAGE.rglob("*.py")}
    return [
        (name, text)
        for name, source in sources.items()
        if f"{function_name}(" in source
        for text in find_arguments(ast.parse(source), function_name, keyword)
    ]


class BrevityTests(SynchronousTestCase):
    @extended
    def test_every_warning_in_the_source_is_brief(self):
        found = read_arguments("MemberWarning", "message")
        self.assertEqual(set(WRITER_BY_FORWARDER), {name for name, text in found if text == UNKNOWN})
        for name in WRITER_BY_FORWARDER.values():
            found += [(name, text) for text in find_literals(ast.parse((PACKAGE / name).read_text()))]
        self.assertEqual([], [(name, text) for name, text in found if not is_brief(text)])

    @extended
    def test_reason_of_a_pending_action_is_one_sentence_because_its_warning_refers_to_it(self):
        found = read_arguments("set_pending", "description")
        self.assertTrue(found)
        self.assertEqual([], [text for _, text in found if text == UNKNOWN or not is_brief(text, 1)])

    @extended
    def test_no_warning_prints_a_command_that_needs_one_endpoint_without_naming_it(self):
        texts = [text for _, text in read_arguments("MemberWarning", "message")]
        for name in WRITER_BY_FORWARDER.values():
            texts.append((PACKAGE / name).read_text())
        self.assertEqual([], re.findall("`twistedetcdctl (?:snapshot save|backup now).*", "\n".join(texts)))

    def test_fifth_sentence_second_command_or_endless_sentence_is_not_brief(self):
        self.assertTrue(is_brief("Release 0.6.0 wrote a.db. Run `one. two`."))
        for text in "One. Two. Three. Four. Five.", "Run `one` and `two`.", "word; " * (WORDS_MAX + 1):
            self.assertFalse(is_brief(text), text)

    def test_reader_follows_variables_and_branches(self):
        source = "def f():\n a, b = 'A.', g()\n a += f' {b}.' if b else ''\n yield W(kind, a + ' C.')"
        self.assertEqual(["A. X. C.", "A. C."], list(find_arguments(ast.parse(source), "W", "message")))
