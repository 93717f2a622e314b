"""A preprocessor of mdBook. The site has only the pages of docs/SUMMARY.md, so a link to another file of the repository becomes its text and its path."""

import json
import pathlib
import re
import sys
from typing import Any

LINK = re.compile(r"\[(?P<text>[^\[\]]+)\]\((?P<path>[^():#\s]+)(?:#[^)]*)?\)")


def is_for_maintainers(page: pathlib.Path, root: pathlib.Path) -> bool:
    return any(page.is_relative_to(root / "docs" / folder) for folder in ("internals", "decisions", "formats"))


def rewrite(items: list[dict[str, Any]], root: pathlib.Path) -> None:
    for chapter in (item["Chapter"] for item in items if "Chapter" in item):
        folder = (root / "docs" / (chapter["path"] or "")).parent

        def replace(link: re.Match[str], folder: pathlib.Path = folder) -> str:
            target = (folder / link["path"]).resolve()
            is_in_site = target.is_file() and target.is_relative_to(root / "docs") and target.name != "SUMMARY.md"
            # A dead link stays, so that the suite finds it.
            if (is_in_site and not is_for_maintainers(target, root)) or not target.exists():
                return link[0]
            path = target.relative_to(root)
            return f"`{path}`" if link["text"].strip("`/") in str(path) else f"{link['text']} (`{path}` in the repository)"

        chapter["content"] = LINK.sub(replace, chapter["content"])
        rewrite(chapter["sub_items"], root)


# mdBook first asks with arguments whether its output format is supported.
if __name__ == "__main__" and len(sys.argv) == 1:
    context, book = json.load(sys.stdin)
    rewrite(book["items"], pathlib.Path(context["root"]).resolve())
    json.dump(book, sys.stdout)
