"""Tests the links of the README as PyPI shows it."""

import re
from pathlib import Path

from tools.readme_links import with_absolute_links

URL = "https://example.org/team/project"


def test_pages_and_images_point_at_the_commit():
    published = with_absolute_links("[`a`](docs/a.md#top) ![b](b.png)", URL, "abc")
    assert published == f"[`a`]({URL}/blob/abc/docs/a.md#top) ![b]({URL}/raw/abc/b.png)"


def test_code_anchors_and_absolute_links_stay():
    markdown = "`tools[name](x)` [a](#top) [b](https://example.org)\n```python\ntools[name](x)\n```\n"
    assert with_absolute_links(markdown, URL, "abc") == markdown


def test_the_readme_keeps_no_relative_link():
    readme = (Path(__file__).parents[2] / "README.md").read_text()
    targets = re.findall(r"\]\(([^)]+)\)", with_absolute_links(readme, URL, "abc"))
    assert targets
    assert [target for target in targets if not target.startswith(("https://", "#"))] == []
