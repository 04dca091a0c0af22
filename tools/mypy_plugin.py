"""A mypy plugin that rejects `document.get("name")` if the TypedDict has no such key.

mypy itself only checks subscripts. The CLI reads every field that an older server may omit with `get`.
"""

from collections.abc import Callable

from mypy.nodes import StrExpr
from mypy.plugin import MethodContext, Plugin
from mypy.plugins.default import DefaultPlugin
from mypy.types import Type, TypedDictType, get_proper_type


class TypedDictGetPlugin(Plugin):
    def get_method_hook(self, fullname: str) -> Callable[[MethodContext], Type] | None:
        default = DefaultPlugin(self.options).get_method_hook(fullname) if fullname.endswith(".get") else None
        if default is None:
            return None

        def check_key(context: MethodContext) -> Type:
            document, key = get_proper_type(context.type), context.args[0][0]
            if isinstance(document, TypedDictType) and isinstance(key, StrExpr) and key.value not in document.items:
                context.api.fail(f'The TypedDict has no key "{key.value}"', key)
            return default(context)

        return check_key


def plugin(_version: str) -> type[Plugin]:
    return TypedDictGetPlugin
