"""When each revision was written, and the automatic compaction of old revisions."""
