"""
We accept exactly the chains that etcd accepts, except as the docstrings of
``twistedetcd.protocols.tls.chains`` and ``twistedetcd.protocols.tls.deviations`` list.

The verdicts of release 0.5.0 depend on the libraries.  With versions other than the record's, a chain that
etcd refuses may therefore be rejected instead of causing a warning.  All other rules hold with any version.
"""

from fnmatch import fnmatchcase

from twisted.trial.unittest import SynchronousTestCase

from tests.protocols.tls.comparison.cases import DIRECT, all_cases
from tests.protocols.tls.comparison.verdicts import ROLES, has_recorded_libraries, read_record, we_accept
from tests.tiers import LONG, extended
from twistedetcd.protocols.tls import callbacks, chains

ONLY_ETCD_ACCEPTS = (
    "key: RSA1024 *",
    "key: SECP224R1 @ leaf*",
    "key identifier: different *",
    "key identifier: other serial *",
    "issuer: named like the leaf*",
    "twin first: * @ middle*",
    "key usage: empty *",
    "validity: time zone *",
    "version: 1 with extensions @ root + waiver",
    "permitted: directory, not critical*",
)
"""These may be rejected, in a role in which release 0.5.0 rejected them too."""
VIOLATIONS = (
    "extended usage: server gated crypto *",
    "excluded: DNS wildcard",
    "excluded: DNS trailing dot",
    "excluded: email below",
    "excluded: URI below",
    "policy: *",
    "path length: *",
    "permitted: not the rollover",
)
"""Where etcd rejects these, they violate a constraint, so it does not matter that 0.5.0 accepted them."""


def allowed_outcomes(title, etcd_accepts, release_accepts, is_exact):
    def is_among(patterns):
        return any(fnmatchcase(title, pattern) for pattern in patterns)

    if not etcd_accepts:
        if not release_accepts or is_among(VIOLATIONS):
            return {"rejected"}
        return {"warned"} if is_exact else {"warned", "rejected"}
    if title.startswith("version: 1 with extensions") and release_accepts:
        return {"warned"}  # etcd ignores the extensions, which matters in some roles only
    return {"accepted", "rejected"} if is_among(ONLY_ETCD_ACCEPTS) and not release_accepts else {"accepted"}


class VerdictTests(SynchronousTestCase):
    def disagreements(self, titles, roles):
        directory, cases, record, warnings, found = self.mktemp(), all_cases(), read_record(), [], []
        self.patch(chains, "_warn_once", warnings.append)
        own, is_exact = DIRECT.write(directory, "own"), has_recorded_libraries()
        for number, title in enumerate(titles):
            files = cases[title].write(directory, str(number))
            for role in roles:
                warnings.clear()
                outcome = (
                    ("warned" if warnings else "accepted") if we_accept(files, own, role) else "rejected"
                )
                if outcome not in allowed_outcomes(
                    title, *(role in verdict for verdict in record[title]), is_exact=is_exact
                ):
                    found.append((title, role, outcome))
        self.assertEqual([], self.flushWarnings())
        return found

    def disagreements_in_rotation(self, titles, roles):
        """Try each chain in one of the roles, which take turns.  The long tier tries each in all of them."""
        if LONG:
            return self.disagreements(titles, roles)
        found = []
        for index, role in enumerate(roles):
            found += self.disagreements(titles[index :: len(roles)], role)
        return found

    def test_other_libraries_may_reject_only_what_etcd_rejects(self):
        self.assertEqual({"warned"}, allowed_outcomes("any", False, True, is_exact=True))
        self.assertEqual({"warned", "rejected"}, allowed_outcomes("any", False, True, is_exact=False))
        self.assertEqual({"rejected"}, allowed_outcomes("any", False, False, is_exact=False))
        self.assertEqual({"accepted"}, allowed_outcomes("any", True, True, is_exact=False))

    def test_every_case_is_recorded(self):
        self.assertEqual(list(all_cases()), list(read_record()))

    def test_sample_of_verdicts_follows_the_record(self):
        """It is in the quick tier, because the verdicts depend on the platform's build of OpenSSL."""
        self.assertEqual([], self.disagreements([one for one in all_cases() if " + " not in one][::5], "C"))

    @extended
    def test_verdicts_follow_the_record_in_every_role(self):
        titles = [title for title in all_cases() if " + " not in title]
        self.assertEqual([], self.disagreements_in_rotation(titles, ROLES))

    @extended
    def test_overruling_one_error_of_a_library_hides_no_other(self):
        combined = [title for title in all_cases() if " + " in title]
        self.assertEqual([], self.disagreements_in_rotation(combined, ROLES if LONG else "Cc"))

    @extended
    def test_verdicts_are_the_same_without_the_private_pyopenssl_api(self):
        self.patch(callbacks, "lib", None)
        titles = [title for title in all_cases() if "twin" not in title]
        self.assertEqual([], self.disagreements(titles if LONG else titles[::7], "C"))

    @extended
    def test_comparison_notices_a_missing_check(self):
        for check, title in {
            "find_violation": "extended usage: server @ middle + waiver",
            "find_chain_deviation": "serial: negative @ leaf + waiver",
            "find_syntax_deviation": "unused: negative serial + waiver",
        }.items():
            patched = self.patch(chains, check, lambda *_: "")
            self.assertEqual([(title, "C", "accepted")], self.disagreements([title], "C"))
            patched.restore()
