"""Hook of mkdocs: adds the decisions, the notebook, and the linked files outside docs/ to the site."""

import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel

from docgen import notebook

NOTEBOOK_PAGE = "study.md"


class TextFile(File):
    """A file outside docs/, which the site shows as plain text."""

    def is_documentation_page(self) -> bool:
        """Say no, even for Markdown: its links start in another folder."""
        return False


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Extend config.nav and the files of the site."""
    docs = Path(config.docs_dir)
    pages = files.documentation_pages()
    decisions = sorted(page.src_uri for page in pages if page.src_uri.startswith("decisions/"))
    decisions.sort(key=lambda name: not name.endswith("README.md"))
    config.nav = [*(config.nav or ()), {"Decisions": decisions}]
    files.append(File.generated(config, NOTEBOOK_PAGE, content=notebook.as_markdown()))
    links = {
        (docs / page.src_uri).parent.joinpath(link).resolve()
        for page in pages
        for link in re.findall(r"\]\((\.\./[^)#]+)", page.content_string)
    }
    for path in sorted(path for path in links if path.exists() and not path.is_relative_to(docs)):
        name = path.relative_to(docs.parent).as_posix()
        file = TextFile.generated(
            config, f"../{name}", content=_text(path), inclusion=InclusionLevel.INCLUDED
        )
        file.dest_uri = f"{name}.txt"  # browsers show text, and save other files
        files.append(file)
    return files


def on_page_markdown(markdown: str, **_: object) -> str:
    """Let links to the notebook lead to its page."""
    return markdown.replace(f"../examples/{notebook.FILE.name})", f"{NOTEBOOK_PAGE})")


def _text(path: Path) -> str:
    """Return the text of a file, or of all files of a folder."""
    if path.is_file():
        return path.read_text(encoding="utf-8")
    return "\n\n".join(f"==> {file.name} <==\n{_text(file)}" for file in sorted(path.glob("*.*")))
