"""
utl: ``twistedetcdutl``, for stores that no member uses: look into, restore, convert, carry from etcd and
back.

- ``main``: the command line; ``commands``: what there is; ``printing``: how results are written;
- ``stores``: finds the store at a path, whatever engine or file has it; ``status`` looks into it;
- ``members``: writes a member's directory, aside and then at once; ``restoring``, ``carrying``: what goes in;
- ``logs``: shows a log; ``recovering``: makes a cluster of one member that is left.

Yours to change: add a command.
With care: the words and exit statuses; scripts know those of ``etcdutl``.
Never: a change to what is read.
"""
