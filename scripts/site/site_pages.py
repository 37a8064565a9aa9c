"""Collects the site's pages: the manual, and each file of the repository that it links to, at the same paths."""

import posixpath
import re
import shutil
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

PYTHON_MODULES = {"leasehold": "__init__.py"} | {f"leasehold.{name}": f"{name}.py" for name in ("asgi", "testkit", "yjs")}
# A link to a public module leads to its generated page. Each is (title, page).
REFERENCE = {
    **{
        f"clients/python/src/leasehold/{file}": (f"Python: {module}", f"api/python/{module}.md")
        for module, file in PYTHON_MODULES.items()
    },
    "clients/typescript/src/index.ts": ("TypeScript: leasehold", "api/typescript/leasehold/README.md"),
    "clients/typescript/src/testkit.ts": ("TypeScript: leasehold/testkit", "api/typescript/leasehold/testkit/README.md"),
    "clients/typescript/src/yjs.ts": ("TypeScript: leasehold/yjs", "api/typescript/leasehold/yjs/README.md"),
}
# Browsers show these as they are. Other files get a page with their text.
COPIED = (".png", ".jpg", ".svg", ".json")
CODE_OR_LINK = re.compile(r"(?P<ticks>`+).*?(?P=ticks)|\]\((?P<link>[^)\s]+)\)", re.DOTALL)
NOT_SEARCHED = "---\nsearch:\n  exclude: true\n---\n\n"
INDEX = "docs/README.md"
INDEX_LINE = re.compile(r"^- \[(.+?)\]\((.+?)\)$", re.MULTILINE)


def page_of(path: str) -> str:
    if path in REFERENCE:
        return REFERENCE[path][1]
    # The generator skips hidden files and folders.
    visible = re.sub(r"(^|/)\.", r"\1dot-", path)
    return visible if path.endswith((".md", *COPIED)) else f"{visible}.md"


def markdown_of(root: Path, path: str) -> str:
    source = root / path
    if source.is_dir():
        items = "".join(f"- [`{it.name}`]({source.name}/{it.name})\n" for it in sorted(source.iterdir()))
        return f"{NOT_SEARCHED}# `{path}`\n\n{items}"
    text = source.read_text()
    if source.suffix == ".md":
        return text
    fence = "```" + max(re.findall("`*", text))
    return f"{NOT_SEARCHED}# `{path}`\n\n{fence}{source.suffix[1:] or 'text'}\n{text.rstrip()}\n{fence}\n"


def stage(root: Path, folder: Path) -> list[str]:
    """Writes the pages into `folder`. Returns the links to files that the repository does not have."""
    paths = ["README.md", *sorted(str(it.relative_to(root)) for it in root.glob("docs/**/*.md"))]
    problems = []

    def follow(path: str, found: re.Match[str]) -> str:
        link = urlsplit(found["link"] or "")
        if link.scheme or link.netloc or not link.path:
            return found[0]
        target = posixpath.normpath(posixpath.join(posixpath.dirname(path), link.path))
        if not (root / target).exists() or not (root / target).resolve().is_relative_to(root):
            problems.append(f"{path}: broken link: {found['link']}")
        elif target not in paths and target not in REFERENCE:
            paths.append(target)
        relative = posixpath.relpath(page_of(target), posixpath.dirname(page_of(path)))
        return f"]({link._replace(path=relative).geturl()})"

    # `follow` appends to the list, each file once.
    for path in paths:
        page = folder / page_of(path)
        page.parent.mkdir(parents=True, exist_ok=True)
        if path.endswith(COPIED):
            shutil.copy(root / path, page)
        else:
            page.write_text(CODE_OR_LINK.sub(partial(follow, path), markdown_of(root, path)))
    return problems


def navigation(root: Path) -> list[object]:
    """A section for each of the index's, with the pages of its list, and one for the generated reference."""
    sections = []
    for part in (root / INDEX).read_text().split("\n## ")[1:]:
        section = part.partition("\n")[0]
        listed = INDEX_LINE.findall(part)
        if not listed:
            raise SystemExit(f"{INDEX}: the section {section} has no list of pages")
        sections.append({section: [{title: page_of(f"docs/{path}")} for title, path in listed]})
    reference = {"API": [{title: page} for title, page in REFERENCE.values()]}
    return [{"Leasehold": "README.md"}, {"Manual": INDEX}, *sections, reference]
