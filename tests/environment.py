"""Removes the variables with which the user's shell would configure etcray, etcd or Ray for the tests."""

import re

_OF_THE_USER = re.compile(r"(ETCD|ETCDCTL|ETCDUTL|ETCRAY|RAY)_")
_FOR_THE_TESTS = re.compile(r"ETCRAY_(TEST_\w+|ORACLE|REWRITE|OTHER_DUCKDB)")


def clear(environment):
    for name in list(environment):
        if _OF_THE_USER.match(name) and not _FOR_THE_TESTS.fullmatch(name):
            del environment[name]
