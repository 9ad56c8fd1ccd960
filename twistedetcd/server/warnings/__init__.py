"""The conditions that will cause an outage unless an operator acts, and the one list that reports them."""
