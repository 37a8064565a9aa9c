"""Checks the finished HTML, so that the links of the theme and of the generated reference count too."""

from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    """The anchors of a page, and its links as (tag, address)."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: set[tuple[str, str]] = set()
        self.feed(file.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src"):
                self.links.add((tag, value))


def broken_links(site: Path) -> list[str]:
    """Links that lead nowhere, and whatever a page would load from another host."""
    pages = {file: Page(file) for file in sorted(site.resolve().rglob("*.html"))}

    def fault(file: Path, tag: str, address: str) -> str | None:
        link = urlsplit(address)
        if link.scheme or link.netloc:
            return "loads from another host" if link.netloc and tag != "a" else None
        target = (file.parent / unquote(link.path)).resolve() if link.path else file
        if not target.is_file() or not target.is_relative_to(site.resolve()):
            return "broken link"
        if link.fragment and (target not in pages or unquote(link.fragment) not in pages[target].anchors):
            return "broken anchor"
        return None

    return [
        f"{file.relative_to(site.resolve())}: {why}: {address}"
        for file, page in pages.items()
        for tag, address in sorted(page.links)
        if (why := fault(file, tag, address))
    ]
