"""Documented commands and printed hints can be pasted into the default shell of macOS."""

import re

import pytest

from tests.build import REPOSITORY, SOURCE_FOLDERS

PROGRAM = r"(?:trimaran|etcdctl|pip|pytest|python3?|uv|curl|helm|kubectl|ssh|scp) "
QUOTED = re.compile(r"""(?s)<<(\w+)\n.*?\1|\\.|'[^']*'|"(?:\\.|[^"\\])*\"""")
#: Expansions, tests and the patterns of `case`, whose special characters are not globs.
SYNTAX = re.compile(r"\$\{.*?\}|\$\?|\[ | \]|\*\w+\)")
UNQUOTED_RULES = {
    "comment": r"(?<!\S)#",
    "glob": r"[*?\[]",
    "word splitting": r"\bfor \w+ in \$[^(]",
    "special variable": r"(?<!\S)(path|status)=",
    "GNU tool": r"(?m)(^|[|&;(]) *(sed -i|(mv|cp) -\w*T|sha256sum|timeout |date -d|stat -c|base64 -w|grep -\w*P)",
}
#: These also apply within double quotes.
EXPANSION_RULES = {"history": r"![^\s=(]", "modifier or subscript": r"\$\w+(:[aAcefFghlPqQrstuwWx&]|\[)"}


def problems(command):
    unquoted = SYNTAX.sub("$_", QUOTED.sub("_", command))
    expanded = QUOTED.sub(lambda match: match[0] if match[0][0] == '"' else "_", command)
    checks = [(UNQUOTED_RULES, unquoted), (EXPANSION_RULES, expanded)]
    return [name for rules, text in checks for name, pattern in rules.items() if re.search(pattern, text)]


def texts(*patterns):
    return [path.read_text() for pattern in patterns for path in REPOSITORY.glob(pattern)]


def commands(page):
    yield from re.findall(r"(?s)```sh\n(.*?)```", page)
    yield from re.findall(r"(?m)^\$ (.*(?:\n> .*)*)", page)
    yield from re.findall(rf"`({PROGRAM}[^`\n]*)`", page)
    for block in re.findall(r"(?s)```text\n(.*?)```", page):  # the reference has the examples of --help
        yield from re.findall(rf"(?m)^ *({PROGRAM}(?!.*\[OPTIONS\]).*)", block)


@pytest.mark.parametrize(
    "command",
    [
        "a # b",
        "# a",
        "pip install .[all]",
        "curl a?b",
        "for a in ${b//,/ }",
        "path=a",
        "sed -i a",
        'a "b!c"',
        "a $b:latest",
    ],
)
def test_command_that_fails_on_macos_is_found(command):
    assert problems(command)


def test_documented_commands_work_in_zsh():
    pages = texts("*.md", "docs/**/*.md", "deploy/**/*.md", "apps/**/*.md.tmpl")
    found = [command for page in pages for command in commands(page)]
    assert len(found) > 300
    assert not {command: problems(command) for command in found if problems(command)}


def test_printed_commands_have_no_comments_or_unquoted_extras():
    hint = re.compile(rf'(?m)"(?:[^"\n]*{PROGRAM}[^"\n]*)? +# [^"\n]*"\)?$|pip install [\w./]+\[')
    assert not [
        line for text in texts(*(f"{folder}/**/*.py" for folder in SOURCE_FOLDERS)) for line in hint.findall(text)
    ]
