"""Lists the public API of the TypeScript package with API Extractor."""

import json
import re
import shutil
from pathlib import Path

from api_tools import ROOT, TOOLS, run

MODULES = ROOT / "target/node/packages/node_modules"


def listing(package: Path, folder: Path) -> str:
    """The report on the package's declarations, as it ships them. They are written to `folder`."""
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(package / "src", folder / "src")
    for name in ("package.json", "tsconfig.json"):
        shutil.copy(package / name, folder)
    (folder / "node_modules").symlink_to(MODULES)
    run(MODULES / ".bin/tsc", "--project", folder, "--emitDeclarationOnly", "--noCheck")
    shutil.rmtree(folder / "src")
    # API Extractor takes one entry point.
    modules = json.loads((folder / "package.json").read_text())["exports"].values()
    (folder / "entry.d.ts").write_text("".join(f'export * from "{module}";\n' for module in modules))
    settings = json.loads((folder / "tsconfig.json").read_text())
    (folder / "tsconfig.json").write_text(json.dumps(settings | {"include": ["entry.d.ts"]}))
    run("node", TOOLS / "report.mjs", folder)
    # Remarks on comments and release tags are left out.
    return re.sub(r"(?m)^ *// (@public|\(undocumented\)).*\n", "", (folder / "report.api.md").read_text())
