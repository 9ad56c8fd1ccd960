"""Sphinx configuration for `make docs`."""

import re

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.transforms.post_transforms import SphinxPostTransform
from sphinx.util.nodes import make_refnode

project = "twistedetcd"
extensions = ["myst_parser"]
exclude_patterns = ["examples", "_tools"]
myst_heading_anchors = 3
html_theme = "furo"
html_title = project
html_show_copyright = False


def add_contents(app: Sphinx, page: str, source: list[str]) -> None:
    """Move the index page's lists of links to the sidebar, with one chapter per heading."""
    if page == "index":
        source[0], *chapters = source[0].split("\n## ")
        for chapter in chapters:
            pages = dict.fromkeys(re.findall(r"\]\(([\w/-]+)\.md\)", chapter))
            options = f":hidden:\n:caption: {chapter.splitlines()[0]}"
            source[0] += "\n".join(["\n```{toctree}", options, "", *pages, "```", ""])


class LinkNamedPages(SphinxPostTransform):
    """Turn literals such as ``docs/flags.md`` and ``build/docs/api`` into links."""

    default_priority = 500

    def run(self) -> None:
        """Link the literals of one page."""
        for literal in list(self.document.findall(nodes.literal)):
            if literal.astext() == "build/docs/api":
                literal.replace_self(nodes.reference("", "", literal.deepcopy(), refuri="api/index.html"))
            found = re.fullmatch(r"(?:docs/)?([\w-]+)\.md", literal.astext())
            if found and found[1] in self.env.found_docs and not isinstance(literal.parent, nodes.reference):
                here = self.env.docname
                link = make_refnode(self.app.builder, here, found[1], None, literal.deepcopy())
                literal.replace_self(link)


def setup(app: Sphinx) -> None:
    """Register the hooks with Sphinx."""
    app.connect("source-read", add_contents)
    app.add_post_transform(LinkNamedPages)
