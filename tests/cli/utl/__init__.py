"""Tests of ``twistedetcdutl``."""
