"""
api: what clients ask for: validate, ask the member, answer.

- ``kv``, ``watch``, ``lease``, ``lock``, ``election``, ``cluster``, ``maintenance``: a gRPC service each;
- ``methods``: all of them, by path; ``calls``, ``lasting``: how a method serves a short call or a long one;
- ``auth``; ``access``: may the caller do this; ``identity``, ``tokens``, ``passwords``: who calls;
- ``guards``: the access policy of every method;
- ``audit``, ``limits``: links around each call;
- ``checks``: what a request must be; ``inprocess``, ``queue``: transactions and watches of our own, of which
  locks and elections are made; ``snapshot``, ``observe``, ``watchbytes``: parts of the services;
- ``http``, ``metrics``: the HTTP/1.1 pages.

Yours to change: add an RPC: a method in its service's class, named in that class's ``methods()`` and given
a policy in ``guards``; a link.
With care: the order of checks; clients see which one refused first.
Never: a text for an error of etcd's; ``errors.py`` has them all.
"""
