"""
The constraints that a chain's certificates declare, enforced as etcd enforces them.

These checks add to OpenSSL's, which has already verified the signatures, the validity periods and that each
issuer is a CA.  A chain starts with the peer's certificate, and ends with the trusted one.
"""

import re
from collections.abc import Sequence
from urllib.parse import urlsplit

from cryptography.x509.oid import CertificatePoliciesOID, ExtendedKeyUsageOID, ExtensionOID

from twistedetcd.protocols.tls import der
from twistedetcd.protocols.tls.fields import DNS_NAME, EMAIL_NAME, IP_NAME, NAME_KINDS, URI_NAME, Certificate

NAME_NOT_PERMITTED = "a root or intermediate certificate is not authorized to sign for this name"
PATH_TOO_LONG = "too many intermediates for path length constraint"

_PERMITTED_TAG, _EXCLUDED_TAG = (der.CONTEXT | der.CONSTRUCTED | number for number in (0, 1))
_REQUIRE_POLICY_TAG, _INHIBIT_MAPPING_TAG = der.CONTEXT | 0, der.CONTEXT | 1
_NAME_COMPARISONS_MAX = 2**20  # OpenSSL's limit, which it applies only after we have done the work
_ANY_POLICY = CertificatePoliciesOID.ANY_POLICY.dotted_string


def find_violation(chain: Sequence[Certificate], is_client: bool) -> str:
    """Return Go's message for a violated constraint, if any; raise `ValueError` if one is malformed."""
    if not all(_allows_role(certificate, is_client) for certificate in chain):
        return "certificate specifies an incompatible key usage"
    for depth, ca in enumerate(chain[1:], 1):
        # Unlike OpenSSL, Go applies both kinds of constraint to self-issued intermediates too.
        basic = ca.extension_items(ExtensionOID.BASIC_CONSTRAINTS)
        if any(item.tag == der.INTEGER and item.integer() < depth - 1 for item in basic):
            return PATH_TOO_LONG
        if not _permits_names(ca, chain[:depth]):
            return NAME_NOT_PERMITTED
    return "" if _satisfies_policies(chain[:-1]) else "the chain has invalid policies"


def _allows_role(certificate: Certificate, is_client: bool) -> bool:
    role = ExtendedKeyUsageOID.CLIENT_AUTH if is_client else ExtendedKeyUsageOID.SERVER_AUTH
    allowing = {role.dotted_string, ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE.dotted_string}
    usages = certificate.extension_items(ExtensionOID.EXTENDED_KEY_USAGE)
    return not usages or any(usage.oid() in allowing for usage in usages)


def name_constraints(ca: Certificate, *tags: int) -> list[der.Element]:
    """Return the subtrees that a CA permits or excludes; with ``tags``, only those in the given lists."""
    lists = ca.extension_items(ExtensionOID.NAME_CONSTRAINTS)
    return [
        subtree.first()
        for subtrees in lists
        if not tags or subtrees.tag in tags
        for subtree in subtrees.children()
    ]


def has_unknown_name_constraints(ca: Certificate) -> bool:
    """Return whether a CA has name constraints that `find_violation` does not enforce."""
    lists = ca.extension_items(ExtensionOID.NAME_CONSTRAINTS)
    subtrees = (subtree.children() for subtrees in lists for subtree in subtrees.children())
    return any(base.tag not in NAME_KINDS or bounds for base, *bounds in subtrees)


def _permits_names(ca: Certificate, issued: Sequence[Certificate]) -> bool:
    permitted, excluded = name_constraints(ca, _PERMITTED_TAG), name_constraints(ca, _EXCLUDED_TAG)
    if not (permitted or excluded):
        return True
    listed = (
        name
        for certificate in issued
        for name in certificate.extension_items(ExtensionOID.SUBJECT_ALTERNATIVE_NAME)
    )
    names = [name for name in listed if name.tag in NAME_KINDS]
    if len(names) * (len(permitted) + len(excluded)) > _NAME_COMPARISONS_MAX:
        raise ValueError("too many names and name constraints")
    for name in names:
        matches = [_is_within(name, subtree.content) for subtree in permitted if subtree.tag == name.tag]
        if matches and not any(matches):
            return False
        if any(_overlaps(name, subtree.content) for subtree in excluded if subtree.tag == name.tag):
            return False
    return True


def domain_of(name: der.Element) -> bytes:
    """Return the domain of a DNS name, an email address or a URI, in lowercase."""
    if name.tag == URI_NAME:
        return urlsplit(name.content).hostname or b""
    return (name.content.partition(b"@")[2] if name.tag == EMAIL_NAME else name.content).lower()


def _is_within(name: der.Element, subtree: bytes) -> bool:
    if name.tag == IP_NAME:
        size = len(name.content)
        address, network, mask = map(int.from_bytes, (name.content, subtree[:size], subtree[size:]))
        return len(subtree) == 2 * size and address & mask == network & mask
    domain = domain_of(name)
    if name.tag == EMAIL_NAME and b"@" in subtree:
        user, _, host = subtree.partition(b"@")
        return name.content.partition(b"@")[0] == user and domain == host.lower()
    # Both ``example.com`` and ``.example.com`` cover the subdomains; only the first covers the domain itself.
    subtree = subtree.lower()
    return subtree in (b"", domain) or domain.endswith(b"." + subtree.removeprefix(b"."))


def _overlaps(name: der.Element, subtree: bytes) -> bool:
    """Like `_is_within`, but ``*.example.com`` overlaps ``a.example.com``, and a final dot is ignored."""
    if name.tag == DNS_NAME:
        name = name._replace(content=name.content.removesuffix(b"."))
    wildcard = re.fullmatch(rb"\*[^.]*\.(.+)", name.content.lower()) if name.tag == DNS_NAME else None
    return _is_within(name, subtree) or bool(wildcard and wildcard[1] == subtree.lower().partition(b".")[2])


def _satisfies_policies(path: Sequence[Certificate]) -> bool:
    """
    Process the certificate policies of a chain without its trusted CA, as in RFC 5280, 6.1.

    Any policy is acceptable, so only the lowest level of the RFC's policy tree matters: the set ``valid``.
    OpenSSL's own check cannot be used, because pyOpenSSL cannot tell it to accept any policy.
    """
    restricting = (ExtensionOID.POLICY_CONSTRAINTS, ExtensionOID.POLICY_MAPPINGS)
    if not any(certificate.extension(oid) for certificate in path for oid in restricting):
        return True
    valid, has_policies = {_ANY_POLICY}, True
    # How many more certificates may lack a policy, map policies, and use anyPolicy.
    optional = mappable = wildcards = len(path) + 1
    for depth, certificate in reversed(list(enumerate(path))):
        is_counted = not (depth and certificate.is_self_issued)
        listed = {
            policy.first().oid() for policy in certificate.extension_items(ExtensionOID.CERTIFICATE_POLICIES)
        }
        has_policies = has_policies and bool(listed)  # Go ignores mappings once a certificate lists none
        inherited = valid if _ANY_POLICY in listed and (wildcards > 0 or not is_counted) else set()
        valid = inherited | {policy for policy in listed - {_ANY_POLICY} if valid & {policy, _ANY_POLICY}}
        if depth:
            pairs = map(der.Element.children, certificate.extension_items(ExtensionOID.POLICY_MAPPINGS))
            mappings = [(old.oid(), new.oid()) for old, new in pairs]
            if has_policies and mappable > 0 and any(_ANY_POLICY in mapping for mapping in mappings):
                return False
            mapped = {new for old, new in mappings if mappable > 0 and valid & {old, _ANY_POLICY}}
            valid = (valid - {old for old, _ in mappings}) | mapped
        if is_counted:
            optional, mappable, wildcards = optional - 1, mappable - 1, wildcards - 1
        limits = {item.tag: item.integer() for item in certificate.extension_items(restricting[0])}
        optional = min(optional, limits.get(_REQUIRE_POLICY_TAG, optional))
        mappable = min(mappable, limits.get(_INHIBIT_MAPPING_TAG, mappable))
        if limit := certificate.extension(ExtensionOID.INHIBIT_ANY_POLICY):
            wildcards = min(wildcards, limit.integer())
    return optional > 0 or bool(valid)
