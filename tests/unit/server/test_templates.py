"""Static checks of the web UI's templates, which also cover branches that no other test renders."""

import pytest
from jinja2 import nodes

from shardlift.server.web.rendering import get_template_environment


@pytest.mark.slow
def test_templates_use_only_existing_filters_macros_and_macro_parameters() -> None:
    env = get_template_environment()
    trees = {name: env.parse(env.loader.get_source(env, name)[0]) for name in env.list_templates()}
    parameters = {
        (name, macro.name): {parameter.name for parameter in macro.args}
        for name, tree in trees.items()
        for macro in tree.find_all(nodes.Macro)
    }
    for name, tree in trees.items():
        assert {used.name for used in tree.find_all(nodes.Filter)} <= env.filters.keys(), name
        for statement in tree.find_all(nodes.FromImport):
            assert {(statement.template.value, macro) for macro in statement.names} <= parameters.keys(), name
        imported = {statement.target: statement.template.value for statement in tree.find_all(nodes.Import)}
        for call in tree.find_all(nodes.Call):
            match call.node:
                case nodes.Getattr(node=nodes.Name(name=module), attr=macro) if module in imported:
                    assert {keyword.key for keyword in call.kwargs} <= parameters[imported[module], macro], name
