"""Links resolve, every page can be found, and the names that pages mention exist."""

from __future__ import annotations

import re
import shlex

import pytest

from etcray.config import etcd_flags
from tests.examples.blocks import example
from tests.manual.commands import all_commands, is_group
from tests.manual.markdown import DOCS, ROOT, anchors, blocks, links, pages, prose
from tests.manual.reference import generate

each_page = pytest.mark.parametrize("page", pages(), ids=lambda page: str(page.relative_to(ROOT)))


def target_of(page, link):
    path, _, anchor = link.partition("#")
    return (page.parent / path).resolve() if path else page, anchor


@each_page
def test_links_and_anchors_resolve(page):
    targets = {link: target_of(page, link) for link in links(page)}
    assert not [
        link
        for link, (path, anchor) in targets.items()
        if not path.exists() or (anchor and anchor not in anchors(path))
    ]


def test_every_page_is_reachable_from_the_readme():
    reached = [ROOT / "README.md"]
    for page in reached:
        reached += ({target_of(page, link)[0] for link in links(page)} & set(pages())) - set(reached)
    assert set(reached) == set(pages())


def test_the_index_lists_every_page_of_the_manual():
    index = DOCS / "README.md"
    assert not set(DOCS.rglob("*.md")) - {index} - {target_of(index, link)[0] for link in links(index)}


def command_lines(page):
    """The arguments of each `etcray` command in shell blocks and inline code."""
    lines = "\n".join(blocks(page, "sh")).replace("\\\n", " ").splitlines()
    for line in (*lines, *re.findall(r"`(etcray [^`]+)`", prose(page))):
        for found in re.findall(r"(?:^|&& |bin/)etcray (.*)", line):
            words = shlex.split(found, comments=True)
            ends = [words.index(end) for end in ("--", "|", "&&", ";") if end in words]
            yield words[: min(ends, default=len(words))]


def unknown_words(words, commands):
    name = "etcray"
    while words and is_group(commands[name]) and words[0][0].islower():
        name, words = f"{name} {words[0]}", words[1:]
        if name not in commands:
            return [name]
    known = {"--help", *(flag for one in commands[name].params for flag in one.opts + one.secondary_opts)}
    if name == "etcray up":
        known |= {f"--{flag}" for flag in etcd_flags.KNOWN}
    return [f"{name} {word}" for word in words if word[:2] == "--" and word.partition("=")[0] not in known]


def test_commands_and_options_in_examples_exist():
    commands = all_commands()
    assert unknown_words(["member", "add", "--voter"], commands) == ["etcray member add --voter"]
    found = [(page.name, words) for page in pages() for words in command_lines(page)]
    assert len(found) > 100
    assert not [(page, word) for page, words in found for word in unknown_words(words, commands)]


def test_metrics_that_pages_mention_exist():
    listed = set(re.findall(r"^\| `(\w+)`", generate("metrics.md"), re.MULTILINE))
    text = "".join(page.read_text() for page in DOCS.glob("*.md"))
    mentioned = set(re.findall(r"\b(?:etcd|etcray)_[a-z]+_\w+", text))
    assert mentioned
    assert not {name.removesuffix("_bucket") for name in mentioned} - listed


def test_the_configuration_file_is_accepted_as_shown(tmp_path):
    (tmp_path / "etcray.yaml").write_text(example("configuration.md", "listen-client-urls:"))
    context = all_commands()["etcray up"].make_context("up", [f"--config-file={tmp_path}/etcray.yaml"])
    assert (context.params["name"], context.params["listen"]) == ("jobs", "127.0.0.1:2379")


def test_files_that_the_architecture_page_names_exist():
    named = re.findall(r"`((?:\w+/)+[\w.]+)`", prose(DOCS / "architecture.md"))
    homes = (ROOT, ROOT / "actors/etcray", ROOT / "storage/etcray_storage")
    assert named
    assert not [name for name in named if not any((home / name).exists() for home in homes)]
