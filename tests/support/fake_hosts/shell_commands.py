"""A parser that finds the programs that a shell script runs. It only supports the host agent's coding style."""

import re
from collections.abc import Iterator

_BUILTINS = """break case cd command continue done echo esac eval exit export false fi for kill local printf pwd read
    return set shift test trap true umask unset wait"""
_KEYWORDS = {"if", "then", "elif", "else", "while", "until", "do", "exec"}
# Wrappers that run the first of their arguments that is a plain name.
_WRAPPERS = """as_engine as_future as_visitor as_writer env in_copy nohup nsenter patient setsid timeout unshare within
    xargs"""
_NAME = re.compile(r"[a-z][a-z0-9_-]*")
_TOKEN = re.compile(r"""\\.|\$\(\(|\$\(|\$\{[^}$]*\}|\$#|.""", re.DOTALL)
_HERE_DOCUMENT = re.compile(r"<<'?END'?(.*)\n(?s:.*?)\nEND\n")
_CASE_PATTERN = re.compile(r"(\bcase [^\n;]*? in\b|;;)[^();]*\)")
_QUOTED_SCRIPT = re.compile(r"""(sh -c |^[A-Z_]+=)(?:"?\$\w+"?)?\Z""", re.MULTILINE)


def list_programs(source: str) -> set[str]:
    """Return the names in command position, except builtins and the script's own functions."""
    functions = re.findall(r"^ *(\w+)\(\) ", source, re.MULTILINE)
    return set(_list_commands(_HERE_DOCUMENT.sub(r"\1\n", source))) - {*functions, *_BUILTINS.split()}


def _list_commands(source: str) -> Iterator[str]:
    for code in _split_code(source):
        for statement in re.split(r"[\n;|&()]", _CASE_PATTERN.sub(";", code)):
            for word in statement.split():
                if _NAME.fullmatch(word) and word not in _KEYWORDS:
                    yield word
                    if word not in _WRAPPERS.split():
                        break


def _split_code(source: str) -> Iterator[str]:
    """Yield the script, each command substitution and each quoted script, without strings and comments."""
    openers, texts, position = [""], [""], 0
    while match := _TOKEN.match(source, position):
        token, position, is_quoted = match[0], match.end(), openers[-1] == '"'
        if token == ('"' if is_quoted else ")") and openers[-1]:
            code = texts.pop()
            if openers.pop() in {"$(", "("} and "$((" not in openers:
                yield code
            texts[-1] += "()" if not code and not is_quoted else "$"
        elif token in {"$(", "$((", '"'} or (token == "(" and not is_quoted):
            opened = [token, "("] if token == "$((" else [token]
            openers += opened
            texts += [""] * len(opened)
        elif is_quoted:
            continue
        elif token == "'":
            end = source.index("'", position)
            quoted = source[position:end]
            if _QUOTED_SCRIPT.search(source, max(0, position - 40), position - 1) and re.search(r"[;|&]\s", quoted):
                yield from _split_code(quoted)
            position = end + 1
            texts[-1] += "$"
        elif token == "#" and not texts[-1][-1:].strip():
            position = source.index("\n", position)
        else:
            texts[-1] += " " if token == "\\\n" else token if len(token) == 1 else "$"
    yield from texts
