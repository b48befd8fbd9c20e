"""Makes the links in README.md absolute before a release is built, because PyPI shows the page without the repository.

python tools/readme_links.py REPOSITORY_URL COMMIT
"""

import re
import sys
from pathlib import Path
from typing import Final

_CODE_OR_LINK: Final = re.compile(
    r"(?P<ticks>`+).*?(?P=ticks)|(?P<label>!?\[[^\]]*\])\((?!\w+:|#)(?P<path>[^)\s]+)\)",
    re.DOTALL,
)


def with_absolute_links(markdown: str, repository_url: str, commit: str) -> str:
    """Points relative links and images at the files of `commit` on GitHub. Code is left as it is."""

    def replace(found: re.Match[str]) -> str:
        if found["ticks"]:
            return found[0]
        view = "raw" if found["label"].startswith("!") else "blob"
        return f"{found['label']}({repository_url}/{view}/{commit}/{found['path']})"

    return _CODE_OR_LINK.sub(replace, markdown)


def main() -> None:
    repository_url, commit = sys.argv[1:]
    readme = Path(__file__).resolve().parents[1] / "README.md"
    readme.write_text(with_absolute_links(readme.read_text("utf-8"), repository_url, commit), "utf-8")


if __name__ == "__main__":
    main()
