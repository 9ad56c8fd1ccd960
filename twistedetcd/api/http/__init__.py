"""The HTTP endpoints: health checks, metrics, debugging and the JSON gateway."""

from twistedetcd.api.http.routes import peer_site, scraped_site, site

__all__ = ["peer_site", "scraped_site", "site"]
