"""
The chains to compare, each named ``topic: variation @ position + combination``.

No verdict depends on today's date: certificates expire in 2001 or 9999, and begin before 2001 or in 9000.
A leaf lists 127.0.0.1, or no DNS name but ``localhost``, so that a peer port needs no name server.
"""

from functools import partial
from ipaddress import ip_address, ip_network
from itertools import permutations, product

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.protocols.tls.comparison.building import (
    BMP,
    CN,
    COUNTRY,
    IA5,
    NULL,
    NUMERIC,
    ORGANIZATION,
    PRINTABLE,
    T61,
    TRUE,
    UNIVERSAL,
    UTF8,
    Case,
    Template,
    element,
    extension,
    integer,
    name,
    oid,
    private_key,
    sequence,
)

SERVER, CLIENT, CODE_SIGNING = (f"1.3.6.1.5.5.7.3.{arc}" for arc in (1, 2, 3))
ANY_USAGE, ANY_POLICY = "2.5.29.37.0", "2.5.29.32.0"
EXPIRED, FUTURE = ("000101000000Z", "010101000000Z"), ("90000101000000Z", "99991231235959Z")
email, dns, uri = (partial(element, tag) for tag in (0x81, 0x82, 0x86))


def ip(text):
    return element(0x87, ip_address(text).packed)


def network(text):
    return element(0x87, ip_network(text).network_address.packed, ip_network(text).netmask.packed)


def listing(dotted, *items, critical=False):
    return extension(dotted, sequence(*items), critical)


def bits(dotted, byte, critical=False):
    unused = (byte & -byte).bit_length() - 1
    return extension(dotted, element(3, bytes([unused, byte] if byte else [0])), critical)


sans, basic = partial(listing, "2.5.29.17"), partial(listing, "2.5.29.19", critical=True)
key_usage, netscape_type = partial(bits, "2.5.29.15"), partial(bits, "2.16.840.1.113730.1.1")
authority_id = partial(listing, "2.5.29.35")


def usages(*listed, critical=False):
    return listing("2.5.29.37", *map(oid, listed), critical=critical)


def policies(*listed, critical=False):
    return listing("2.5.29.32", *(sequence(oid(one)) for one in listed), critical=critical)


def constraints(permitted=(), excluded=(), critical=True):
    lists = (element(tag, *map(sequence, one)) for tag, one in ((0xA0, permitted), (0xA1, excluded)) if one)
    return listing("2.5.29.30", *lists, critical=critical)


def subject_id(value, critical=False):
    return extension("2.5.29.14", element(4, value), critical)


HOSTS = dns(b"localhost"), ip("127.0.0.1")
DIRECTORY = element(0xA4, name((ORGANIZATION, UTF8, b"elsewhere")))
LATIN_1 = ((ORGANIZATION, T61, "Müller".encode("latin-1")),)
ENCIPHERMENT = key_usage(0x30)
BASE = Case(
    {
        "leaf": Template((UTF8, b"leaf"), "middle", "leaf", {"sans": sans(*HOSTS)}, serial=3),
        "middle": Template((UTF8, b"middle"), "root", "middle", {"basic": basic(TRUE)}, serial=2),
        "root": Template((UTF8, b"root"), "root", "root", {"basic": basic(TRUE)}, serial=1),
    }
)
DIRECT = BASE.changed("leaf", issuer="root").arranged("leaf")
DEEP = (
    BASE.changed("upper", "middle", common_name=(UTF8, b"upper"), owner="upper", serial=4)
    .changed("middle", issuer="upper")
    .arranged("leaf middle upper")
)
ROLLOVER = (
    DEEP.changed(
        "upper", common_name=(UTF8, b"root"), ski=subject_id(b"new"), aki=authority_id(element(0x80, b"old"))
    )
    .changed("root", ski=subject_id(b"old"))
    .changed("middle", aki=authority_id(element(0x80, b"new")))
)
"""The root's old key signs its new one, in a self-issued intermediate."""

ANY_POSITION = {
    "key usage: signature": {"ku": key_usage(0x80)},
    "key usage: encipherment": {"ku": ENCIPHERMENT},
    "key usage: signing certificates": {"ku": key_usage(0x06, critical=True)},
    "key usage: empty": {"ku": key_usage(0)},
    "extended usage: both": {"eku": usages(SERVER, CLIENT, critical=True)},
    "extended usage: server": {"eku": usages(SERVER)},
    "extended usage: client": {"eku": usages(CLIENT)},
    "extended usage: any": {"eku": usages(ANY_USAGE)},
    "extended usage: code signing": {"eku": usages(CODE_SIGNING)},
    "extended usage: unknown": {"eku": usages("1.2.3.4")},
    "extended usage: empty": {"eku": usages()},
    "extended usage: server gated crypto": {"eku": usages("2.16.840.1.113730.4.1")},
    "extended usage: twice": {"eku": usages(ANY_USAGE) + usages(CODE_SIGNING)},
    "netscape type: server": {"ns": netscape_type(0x40)},
    "netscape type: client": {"ns": netscape_type(0x80)},
    "netscape type: critical": {"ns": netscape_type(0xC4, critical=True)},
    "basic constraints: no CA": {"basic": basic()},
    "basic constraints: not critical": {"basic": basic(TRUE, critical=False)},
    "basic constraints: missing": {"basic": b""},
    "basic constraints: only key usage": {"basic": b"", "ku": key_usage(0x86)},
    "basic constraints: only netscape type": {"basic": b"", "ns": netscape_type(0x02)},
    "basic constraints: path length without CA": {"basic": basic(integer(0))},
    "basic constraints: negative path length": {"basic": basic(TRUE, integer(-1))},
    "validity: expired": {"validity": EXPIRED},
    "validity: future": {"validity": FUTURE},
    "validity: since 1950": {"validity": ("500101000000Z", FUTURE[1])},
    "validity: generalized time": {"validity": ("20000101000000Z", FUTURE[1])},
    "validity: time zone": {"validity": ("000101000000+0100", FUTURE[1])},
    "serial: zero": {"serial": 0},
    "serial: negative": {"serial": -5},
    "serial: long": {"serial": 1 << 200},
    "version: 1": {"version": 1, "extensions": {}},
    "version: 1 with extensions": {"version": 1},
    "version: 4": {"version": 4},
    "signature: forged": {"signer": "forger"},
    "subject: Latin-1": {"attributes": LATIN_1},
    "subject: UTF-8": {"common_name": (UTF8, "Müller".encode())},
    "subject: BMP": {"common_name": (BMP, "Müller".encode("utf-16-be"))},
    "subject: universal": {"common_name": (UNIVERSAL, "Müller".encode("utf-32-be"))},
    "subject: numeric": {"common_name": (NUMERIC, b"1 2")},
    "subject: printable with asterisk": {"common_name": (PRINTABLE, b"*.a&b")},
    "subject: printable with underscore": {"common_name": (PRINTABLE, b"a_b")},
    "subject: IA5 with UTF-8": {"common_name": (IA5, "Müller".encode())},
    "subject: IA5 with Latin-1": {"common_name": (IA5, b"M\xfcller")},
    "subject: long common name": {"common_name": (UTF8, b"x" * 100)},
    "subject: two common names": {"attributes": ((CN, UTF8, b"first"),)},
    "subject: three-letter country": {"attributes": ((COUNTRY, PRINTABLE, b"USA"),)},
    "extension: unknown": {"more": extension("1.2.3.4", b"anything")},
    "extension: unknown critical": {"more": extension("1.2.3.4", NULL, critical=True)},
    "extension: unknown twice": {"more": extension("1.2.3.4", NULL) * 2},
    "extension: critical OCSP no-check": {"more": extension("1.3.6.1.5.5.7.48.1.5", NULL, critical=True)},
    "extension: critical key identifier": {"ski": subject_id(b"id", critical=True)},
    "extension: critical policies": {"policies": policies("1.2.3", critical=True)},
    "large OID: 31 bits": {"more": extension(f"2.25.{2**31 - 1}", NULL)},
    "large OID: extension": {"more": extension(f"2.25.{2**31}", NULL)},
    "large OID: subject": {"attributes": ((f"2.25.{2**127}", UTF8, b"a"),)},
    "large OID: usage": {"eku": usages(ANY_USAGE, f"2.25.{2**127}")},
    "large OID: policy": {"policies": policies(f"2.25.{2**127}")},
    "large OID: issuer access": {
        "more": listing("1.3.6.1.5.5.7.1.1", sequence(oid(f"2.25.{2**127}"), uri(b"a")))
    },
    "extension: duplicate policy": {"policies": policies("1.2.3", "1.2.3")},
    "extension: malformed policies": {"policies": extension("2.5.29.32", NULL)},
    "extension: malformed issuer access": {"more": listing("1.3.6.1.5.5.7.1.1", NULL)},
    "extension: CRL location": {
        "more": listing("2.5.29.31", sequence(element(0xA0, element(0xA0, uri(b"x:y")))))
    },
    "encoding: explicitly not critical": {"more": sequence(oid("1.2.3.4"), b"\1\1\0", element(4, NULL))},
    "encoding: BER critical flag": {
        "basic": sequence(oid("2.5.29.19"), b"\1\1\1", element(4, sequence(TRUE)))
    },
    "encoding: BER CA flag": {"basic": basic(b"\1\1\1")},
    "encoding: BER length": {"basic": extension("2.5.29.19", b"\x30\x81\x03" + TRUE)},
    "encoding: unique identifier": {"unique_id": element(0x82, b"\0id")},
}
KEY_TYPES = (
    "RSA1024",
    "RSA2048",
    "SECP224R1",
    "SECP384R1",
    "SECP521R1",
    "SECP256K1",
    "BrainpoolP256R1",
    "Ed25519",
    "Ed448",
)


def single_certificate_cases():
    for label, template in BASE.templates.items():
        change = partial(BASE.changed, label)
        for title, changes in ANY_POSITION.items():
            yield f"{title} @ {label}", change(**changes)
        for key_type in KEY_TYPES:
            yield f"key: {key_type} @ {label}", change(key_type=key_type)
        point = (
            private_key("SECP256R1", label)
            .public_key()
            .public_bytes(Encoding.X962, PublicFormat.CompressedPoint)
        )
        curve = sequence(oid("1.2.840.10045.2.1"), oid("1.2.840.10045.3.1.7"))
        yield f"key: compressed @ {label}", change(key_info=sequence(curve, element(3, b"\0", point)))
        by_rsa = partial(BASE.changed(template.issuer, key_type="RSA2048").changed, label)
        for digest in ("SHA1", "SHA224", "SHA512"):
            yield f"signature: ECDSA {digest} @ {label}", change(hash=digest)
        for digest in ("MD5", "SHA1", "SHA384"):
            yield f"signature: RSA {digest} @ {label}", by_rsa(hash=digest)
        for size in (32, 222):
            yield f"signature: PSS with salt {size} @ {label}", by_rsa(pss_salt_bytes=size)
        issuer = template.issuer.encode()
        yield f"issuer: other string type @ {label}", change(issuer_common_name=(PRINTABLE, issuer))
        yield f"issuer: other case @ {label}", change(issuer_common_name=(UTF8, issuer.upper()))
        identified = partial(BASE.changed(template.issuer, ski=subject_id(b"id")).changed, label)
        yield f"key identifier: equal @ {label}", identified(aki=authority_id(element(0x80, b"id")))
        yield f"key identifier: different @ {label}", identified(aki=authority_id(element(0x80, b"other")))
        yield f"key identifier: other serial @ {label}", identified(aki=authority_id(integer(99, 0x82)))
    yield "key: RSA3072 @ leaf", BASE.changed("leaf", key_type="RSA3072")
    yield (
        "recipe: Kubernetes",
        DIRECT.changed("root", key_type="RSA2048", serial=0).changed(
            "leaf",
            key_type="RSA2048",
            basic=basic(critical=False),
            ku=ENCIPHERMENT,
            eku=usages(SERVER, CLIENT),
        ),
    )


def alternative_name_cases():
    for title, value in {
        "none": b"",
        "empty": sans(),
        "critical": sans(*HOSTS, critical=True),
        "critical directory": sans(DIRECTORY, critical=True),
        "only DNS": sans(HOSTS[0]),
        "only IP": sans(HOSTS[1]),
        "other IP": sans(ip("127.0.0.2")),
        "mapped IP": sans(ip("::ffff:127.0.0.1")),
        "uppercase": sans(dns(b"LOCALHOST"), HOSTS[1]),
        "trailing dot": sans(dns(b"localhost."), HOSTS[1]),
        "bare wildcard": sans(dns(b"*"), HOSTS[1]),
        "partial wildcard": sans(dns(b"local*"), HOSTS[1]),
        "null byte": sans(dns(b"localhost\0.test"), HOSTS[1]),
        "also empty DNS": sans(*HOSTS, dns(b"")),
        "also UTF-8 DNS": sans(*HOSTS, dns("ü.test".encode())),
        "also short IP": sans(*HOSTS, element(0x87, b"abc")),
        "also network": sans(*HOSTS, network("10.0.0.0/8")),
        "also URIs": sans(*HOSTS, uri(b"spiffe://a.test/b"), uri(b"urn:a:b"), uri(b"x://[::1]:1"), uri(b"a")),
        "also URI with space": sans(*HOSTS, uri(b"x://a b/")),
        "also URI with bad escape": sans(*HOSTS, uri(b"x://a/%zz")),
        "also URI with empty label": sans(*HOSTS, uri(b"x://a..b/")),
        "also odd email": sans(*HOSTS, email(b"no address")),
        "also X.400": sans(*HOSTS, element(0xA3, sequence())),
        "two thousand": sans(*HOSTS, *(dns(b"member-%d.cluster.test" % n) for n in range(2000))),
    }.items():
        yield f"SAN: {title}", BASE.changed("leaf", sans=value, common_name=(UTF8, b"localhost"))


def name_constraint_cases():
    for title, (subtree, listed) in {
        "DNS equal": (dns(b"a.test"), dns(b"A.test")),
        "DNS below": (dns(b"a.test"), dns(b"b.a.test")),
        "DNS suffix": (dns(b"a.test"), dns(b"ba.test")),
        "DNS dot equal": (dns(b".a.test"), dns(b"a.test")),
        "DNS dot below": (dns(b".a.test"), dns(b"b.a.test")),
        "DNS empty": (dns(b""), dns(b"a.test")),
        "DNS wildcard": (dns(b"b.a.test"), dns(b"*.a.test")),
        "DNS trailing dot": (dns(b"a.test"), dns(b"a.test.")),
        "DNS malformed": (dns(b"a..test"), b""),
        "DNS and URN": (dns(b"a.test"), uri(b"urn:a:b")),
        "DNS and odd email": (dns(b"a.test"), email(b"no address")),
        "IP within": (network("10.0.0.0/8"), ip("10.1.2.3")),
        "IP outside": (network("10.0.0.0/8"), ip("11.1.2.3")),
        "IP of version 6": (network("10.0.0.0/8"), ip("::1")),
        "IP mapped": (network("10.0.0.0/8"), ip("::ffff:10.1.2.3")),
        "IP odd mask": (element(0x87, b"\x0a\0\0\0\xff\0\xff\0"), b""),
        "email equal": (email(b"b@a.test"), email(b"b@A.test")),
        "email other": (email(b"b@a.test"), email(b"c@a.test")),
        "email domain": (email(b"a.test"), email(b"c@a.test")),
        "email below": (email(b"a.test"), email(b"c@b.a.test")),
        "URI equal": (uri(b"a.test"), uri(b"x://a.test:1/c")),
        "URI below": (uri(b"a.test"), uri(b"x://b.a.test/c")),
        "URI with IP": (uri(b"a.test"), uri(b"x://10.0.0.1/c")),
        "directory": (DIRECTORY, b""),
    }.items():
        case = BASE.changed("leaf", sans=sans(*HOSTS, listed))
        permitted = constraints([subtree, HOSTS[0], network("127.0.0.0/8")])
        yield f"permitted: {title}", case.changed("middle", nc=permitted)
        yield f"excluded: {title}", case.changed("root", nc=constraints(excluded=[subtree]))
    yield (
        "permitted: directory, not critical",
        BASE.changed("root", nc=constraints([DIRECTORY], critical=False)),
    )
    local, outside = constraints([HOSTS[0], network("127.0.0.0/8")]), sans(dns(b"a.test"))
    dotted = BASE.changed("root", nc=local).changed(
        "leaf", common_name=(UTF8, b"a.test"), sans=sans(HOSTS[1])
    )
    yield "permitted: not the common name", dotted
    yield "permitted: not the common name, forged", dotted.changed("leaf", signer="forger")
    yield "permitted: not the common name, Ed448", dotted.changed("root", key_type="Ed448")
    yield "permitted: not the common name or IP", dotted.changed("leaf", sans=sans(HOSTS[1], ip("10.0.0.1")))
    by_email = BASE.changed("root", nc=constraints([email(b"a.test"), HOSTS[0]]))
    # OpenSSL reports a violation for this subject, and Go ignores it.
    mailed = by_email.changed("leaf", attributes=(("1.2.840.113549.1.9.1", IA5, b"a@b.test"),))
    yield "permitted: not the subject's email", mailed
    yield "permitted: not the subject's email, Ed448", mailed.changed("root", key_type="Ed448")
    yield "permitted: not the subject's email or DNS", mailed.changed("leaf", sans=sans(*HOSTS, dns(b"a")))
    yield "permitted: not the intermediate", BASE.changed("root", nc=local).changed("middle", sans=outside)
    yield "permitted: not the rollover", ROLLOVER.changed("root", nc=local).changed("upper", sans=outside)


def policy_cases():
    def mapping(old, new):
        return listing("2.5.29.33", sequence(oid(old), oid(new)))

    limits, first, second = partial(listing, "2.5.29.36"), "1.2.3", "1.2.4"
    required = DEEP.changed("upper", limits=limits(integer(0, 0x80)), policies=policies(ANY_POLICY)).changed(
        "middle", policies=policies(first)
    )
    mapped = required.changed("middle", more=mapping(first, second))
    for title, case in {
        "required": required,
        "required by the root": BASE.changed("root", limits=limits(integer(0, 0x80))),
        "required after 2": required.changed("upper", limits=limits(integer(2, 0x80))),
        "required after 3": required.changed("upper", limits=limits(integer(3, 0x80))),
        "any inhibited": required.changed("upper", more=extension("2.5.29.54", integer(1))),
        "mapped": mapped,
        "mapping inhibited": mapped.changed("upper", limits=limits(integer(0, 0x80), integer(0, 0x81))),
    }.items():
        for listed in (first, second, ANY_POLICY):
            yield f"policy: {title}, has {listed}", case.changed("leaf", policies=policies(listed))
    yield (
        "policy: any mapped and listed",
        required.changed("middle", more=mapping(ANY_POLICY, first)).changed("upper", limits=b""),
    )
    yield "policy: required, has none", required
    yield "policy: any mapped", BASE.changed("middle", more=mapping(ANY_POLICY, first))


def structure_cases():
    for label, length in product(("middle", "upper", "root"), range(3)):
        yield f"path length: {length} @ {label}", DEEP.changed(label, basic=basic(TRUE, integer(length)))
    for length in (1, 2):
        yield (
            f"path length: {length} with rollover",
            ROLLOVER.changed("root", basic=basic(TRUE, integer(length))),
        )
    for order in (*permutations(("middle", "upper", "root")), ("middle",), ("upper", "leaf", "middle") * 2):
        yield f"order: leaf {' '.join(order)}", DEEP.arranged(" ".join(("leaf", *order)))
    stranger = BASE.changed("stranger", "root", common_name=(UTF8, b"x"), owner="x", issuer="stranger")
    for presented, trusted in product(
        ("leaf", "leaf middle root"), ("leaf", "middle", "root middle", "stranger")
    ):
        yield f"trust: {trusted}, given {presented}", stranger.arranged(presented, trusted)
    yield (
        "trust: middle and expired root",
        BASE.changed("root", validity=EXPIRED).arranged("leaf", "root middle"),
    )
    alone = BASE.changed("leaf", issuer="leaf").arranged("leaf", "leaf")
    yield "self-signed: trusted", alone
    yield "self-signed: untrusted", alone.arranged("leaf")
    yield "self-signed: expired", alone.changed("leaf", validity=EXPIRED)
    yield "self-signed: for servers", alone.changed("leaf", eku=usages(SERVER))
    yield (
        "self-signed: impostor",
        alone.changed("twin", "leaf", owner="x", issuer="twin").arranged("leaf", "twin"),
    )
    yield "issuer: named like the leaf", DIRECT.changed("leaf", common_name=(UTF8, b"root"))
    unused = partial(stranger.arranged("leaf middle stranger").changed, "stranger")
    yield "unused: expired", unused(validity=EXPIRED)
    yield "unused: negative serial", unused(serial=-5)
    for size in (8192, 8193):
        key = element(3, b"\0", sequence(integer(2**size - 1), integer(65537)))
        yield (
            f"unused: RSA{size}",
            unused(key_info=sequence(sequence(oid("1.2.840.113549.1.1.1"), NULL), key)),
        )
    for title, changes in {
        "other key": {"owner": "x"},
        "expired": {"validity": EXPIRED},
        "for code signing": {"eku": usages(CODE_SIGNING)},
        "cross-signed": {"issuer": "stranger"},
    }.items():
        middle, root = (stranger.changed("twin", like, serial=9, **changes) for like in ("middle", "root"))
        yield f"twin first: {title} @ middle", middle.arranged("leaf twin middle")
        yield f"twin last: {title} @ middle", middle.arranged("leaf middle twin")
        yield f"twin first: {title} @ root", root.arranged("leaf middle", "twin root")
        yield f"twin last: {title} @ root", root.arranged("leaf middle", "root twin")


def all_cases():
    """Return the cases by name, alone and combined with each reason for which we overrule a library."""
    plain = dict(
        (
            *single_certificate_cases(),
            *alternative_name_cases(),
            *name_constraint_cases(),
            *policy_cases(),
            *structure_cases(),
        )
    )
    cases = {}
    for title, case in plain.items():
        cases[title] = case
        leaf = case.templates["leaf"]
        if leaf.version == 3 and "ns" not in leaf.extensions:
            # OpenSSL reports the wrong purpose for this in both roles, and Go ignores it.
            cases[f"{title} + waiver"] = case.changed("leaf", ns=netscape_type(0x20))
        if title.startswith(("signature:", "serial:", "validity: exp", "key: RSA1024", "key: Ed448", "path")):
            cases[f"{title} + Latin-1"] = case.changed("leaf", attributes=LATIN_1)
            twins = cases[f"{title} + waiver"].changed("twin", "root", owner="x", serial=9)
            cases[f"{title} + waiver and twin"] = twins.arranged(case.presented, "twin root")
    return cases
