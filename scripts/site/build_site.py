"""`build_site.py CHECKOUT TOOLS` builds CHECKOUT/target/site. scripts/site.sh installs the tools and runs it."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

from site_links import broken_links
from site_pages import PYTHON_MODULES, navigation, stage
from site_python import unexplained

HERE = Path(__file__).resolve().parent
TOOL_TIMEOUT_S = 600


def fail_on(problems: list[str]) -> None:
    if problems:
        sys.exit("\n".join(problems))


def run(*command: str | Path, cwd: Path) -> None:
    if code := subprocess.run(command, cwd=cwd, timeout=TOOL_TIMEOUT_S, check=False).returncode:
        sys.exit(f"{Path(command[0]).name} failed with exit code {code}")


def write_reference(root: Path, tools: Path, folder: Path) -> None:
    fail_on(unexplained(root / "clients/python/src", PYTHON_MODULES))
    (folder / "python").mkdir(parents=True)
    for module in PYTHON_MODULES:
        (folder / f"python/{module}.md").write_text(f"# Python: {module}\n\n::: {module}\n")
    run(
        tools / "node_modules/.bin/typedoc",
        *("--options", HERE / "typedoc.json", "--plugin", "typedoc-plugin-markdown", "--plugin", HERE / "typedoc.mjs"),
        *("--out", folder / "typescript", "src/index.ts", "src/testkit.ts", "src/yjs.ts"),
        cwd=root / "clients/typescript",
    )


def build(root: Path, tools: Path) -> None:
    work, site = root / "target/site-build", root / "target/site"
    for folder in (work, site):
        if folder.exists():
            shutil.rmtree(folder)
    pages = work / "pages"
    fail_on(stage(root, pages))
    write_reference(root, tools, pages / "api")
    # With this, search works in pages that are opened as files.
    shutil.copytree(tools / "node_modules/iframe-worker/shim", pages / "iframe-worker")
    shutil.copy(tools / "node_modules/iframe-worker/LICENSE", pages / "iframe-worker")
    (work / "site.yml").write_text((HERE / "site.yml").read_text() + f"nav: {json.dumps(navigation(root))}\n")
    run(tools / "python/bin/zensical", "build", "--strict", "--config-file", "site.yml", cwd=work)
    # Only a server that knows the site's address could use it: its links are absolute.
    (work / "html/404.html").unlink()
    fail_on(broken_links(work / "html"))
    (work / "html").rename(site)


if __name__ == "__main__":
    build(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve())
