#!/usr/bin/env python3
"""Builds the manual's site with the mdBook in $1, in $WORK. Every link leads to a file and an anchor.

Every page for users is in the site. The maintainers' pages are not, and their own index lists each.
"""

import html
import os
import pathlib
import re
import subprocess
import sys
import urllib.parse

from repository_links import LINK, is_for_maintainers

ROOT = pathlib.Path(__file__).resolve().parents[3]
DOCS, SITE = ROOT / "docs", pathlib.Path(os.environ["WORK"]).resolve() / "site"

built = subprocess.run([sys.argv[1], "build", "--dest-dir", SITE], cwd=ROOT, stderr=subprocess.PIPE, text=True, check=False)
assert built.returncode == 0, built.stderr
# Such as a <placeholder> that a browser would take for a tag, and hide.
findings = [line for line in built.stderr.splitlines() if "WARN" in line or "ERROR" in line]

INDEX = DOCS / "internals/README.md"
indexed = {INDEX, *((INDEX.parent / link["path"]).resolve() for link in LINK.finditer(INDEX.read_text()))}
for source in sorted(DOCS.rglob("*.md")):
    name = source.relative_to(DOCS)
    is_in_site = (SITE / name).with_suffix(".html").exists()
    if is_for_maintainers(source, ROOT):
        if is_in_site:
            findings.append(f"docs/SUMMARY.md lists {name}, which is for maintainers")
        if source not in indexed:
            findings.append(f"{INDEX.relative_to(ROOT)} lacks {name}")
    elif name.name != "SUMMARY.md" and not is_in_site:
        findings.append(f"docs/SUMMARY.md lacks {name}")

pages = {page: page.read_text() for page in sorted(SITE.rglob("*.html")) if page.name != "404.html"}
for page, text in pages.items():
    for link in re.findall(r'<(?:a|img)\b[^>]*? (?:href|src)="([^"]*)"', text):
        url = urllib.parse.urlsplit(html.unescape(link))
        if url.scheme:
            continue
        target = (page.parent / urllib.parse.unquote(url.path)).resolve() if url.path else page
        has_anchor = not url.fragment or f' id="{urllib.parse.unquote(url.fragment)}"' in pages.get(target, "")
        if not (target.is_file() and target.is_relative_to(SITE) and has_anchor):
            findings.append(f"{page.relative_to(SITE)}: dead link {link}")

if findings:
    sys.exit("\n".join(findings))
print(f"{len(pages)} pages")
