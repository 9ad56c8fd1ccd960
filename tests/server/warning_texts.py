"""The rule for the text of a warning, and a reader that finds those texts in the source."""

import ast
import re
from itertools import product

SENTENCES_MAX = 4
"""The cause, its effect and two alternative remedies.  Joining these into fewer sentences hides the cases."""
WORDS_MAX = 90
"""Four lines in the console.  Without a limit, semicolons could make a sentence of any length."""
UNKNOWN = "X"


def is_brief(text, sentences_max=SENTENCES_MAX):
    """Return whether a text is short enough, and has at most one command."""
    prose, command_count = re.subn("`[^`]*`", UNKNOWN, text)
    sentences = re.split(r"(?<=[.!?])\s+", prose.strip())
    return command_count <= 1 and len(sentences) <= sentences_max and len(prose.split()) <= WORDS_MAX


def find_arguments(module, function_name, keyword):
    """Yield each text that a module can pass to a function as its second argument, or under a keyword."""
    for scope in (one for one in ast.walk(module) if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef)):
        for call in (one for one in ast.walk(scope) if isinstance(one, ast.Call)):
            if ast.unparse(call.func).rpartition(".")[2] == function_name:
                [argument] = call.args[1:2] or [one.value for one in call.keywords if one.arg == keyword]
                yield from expand(argument, scope, module)


def find_literals(module):
    """Yield each string of a module that is a message, which its final period shows."""
    docstrings = {one.value for one in ast.walk(module) if isinstance(one, ast.Expr)}
    for node in ast.walk(module):
        if isinstance(node, ast.Constant | ast.JoinedStr) and node not in docstrings:
            yield from (text for text in expand(node) if text.endswith("."))


def expand(node, *scopes):
    """Return the texts that an expression can give, with `UNKNOWN` for what only a run would show."""
    match node:
        case ast.Constant(value=str(text)):
            return [text]
        case ast.FormattedValue(value=value):
            return expand(value, *scopes)
        case ast.JoinedStr(values=parts):
            return _concatenate(expand(one, *scopes) for one in parts)
        case ast.BinOp(left=left, op=ast.Add(), right=right):
            return _concatenate([expand(left, *scopes), expand(right, *scopes)])
        case ast.IfExp(body=body, orelse=orelse):
            return expand(body, *scopes) + expand(orelse, *scopes)
        case ast.Name() | ast.Attribute():
            return _expand_variable(ast.unparse(node), scopes)
    return [UNKNOWN]


def _expand_variable(name, scopes):
    for scope in scopes:
        values, additions = [], []
        is_global = isinstance(scope, ast.Module) and not name.startswith("self.")
        for node in scope.body if is_global else ast.walk(scope):
            if isinstance(node, ast.AugAssign) and ast.unparse(node.target) == name:
                additions.append(node.value)
            elif isinstance(node, ast.Assign):
                values += [value for target, value in _pair_up(node) if ast.unparse(target) == name]
        if values:
            first = [text for value in values for text in expand(value, *scopes)]
            return _concatenate([first, *(expand(one, *scopes) for one in additions)])
    return [UNKNOWN]


def _pair_up(assignment):
    target, value = assignment.targets[0], assignment.value
    is_parallel = isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple)
    return zip(target.elts, value.elts, strict=True) if is_parallel else [(target, value)]


def _concatenate(alternatives):
    return list(dict.fromkeys(map("".join, product(*alternatives))))
