"""
Compares our verdicts on certificate chains with those of etcd 3.6.

`cases` describes the chains, and `building` encodes them with new keys and fixed dates on each run.
``verdicts.txt`` records what etcd and our release 0.5.0 accept.  `test_verdicts` holds this tree to that
record, and `tests.interop.protocols.test_certificate_record` records it again.
"""
