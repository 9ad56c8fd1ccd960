"""Authentication and authorization of calls: identities, tokens, passwords and per-method guards."""
