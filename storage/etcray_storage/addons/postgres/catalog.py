# etcray: pure
"""As much of PostgreSQL's catalog as psql, drivers and Grafana ask for, describing the history's tables.

DuckDB has a pg_catalog of its own, but that shows its settings and the relations behind the tables, so the
allow list refuses it. These views are constants, and DESCRIBE of the tables that the user may query.
Functions are defined under a prefix, so that no name of DuckDB's own becomes allowed through them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from typing import Final

from etcray_storage.addons.postgres.types import BY_DUCKDB_NAME, JSON, TYPES
from etcray_storage.query.result_types import POSTGRES_FUNCTION
from etcray_storage.query.syntax.sql_tokens import literal
from etcray_storage.query.views import schema

INFORMATION_SCHEMA: Final = "information_schema_"
"""The name prefix that replaces `information_schema.` in a rewritten statement."""

_CATALOG, _PUBLIC, _OWNER, _FIRST_TABLE, _FIRST_FUNCTION = 11, 2200, 10, 16384, 20000

_EMPTY: Final = {
    "pg_am": "#oid amname amtype",
    "pg_attrdef": "#oid #adrelid #adnum adbin",
    "pg_auth_members": "#roleid #member #grantor ?admin_option",
    "pg_collation": "#oid collname #collnamespace",
    "pg_constraint": (
        "#oid conname #connamespace contype ?condeferrable ?condeferred ?convalidated #conrelid #contypid "
        "#conindid #conparentid #confrelid confupdtype confdeltype confmatchtype #conkey[] #confkey[] "
        "?connoinherit ?conislocal #coninhcount"
    ),
    "pg_depend": "#classid #objid #objsubid #refclassid #refobjid #refobjsubid deptype",
    "pg_enum": "#oid #enumtypid #enumsortorder enumlabel",
    "pg_extension": "#oid extname #extowner #extnamespace extversion",
    "pg_index": (
        "#indexrelid #indrelid #indnatts #indnkeyatts ?indisunique ?indisprimary ?indisclustered ?indisvalid "
        "?indisreplident #indkey[] #indoption[] #indclass[] indexprs indpred"
    ),
    "pg_inherits": "#inhrelid #inhparent #inhseqno ?inhdetachpending",
    "pg_opclass": "#oid opcname ?opcdefault",
    "pg_policy": "#oid polname #polrelid polcmd ?polpermissive #polroles[] polqual polwithcheck",
    "pg_publication": "#oid pubname ?puballtables",
    "pg_publication_rel": "#oid #prpubid #prrelid",
    "pg_range": "#rngtypid #rngsubtype #rngmultitypid",
    "pg_sequence": "#seqrelid #seqstart #seqincrement #seqmax #seqmin #seqcache ?seqcycle",
    "pg_statistic_ext": "#oid #stxrelid stxname #stxnamespace stxkind[] #stxstattarget",
    "pg_tablespace": "#oid spcname",
    "pg_views": "schemaname viewname viewowner definition",
}
"""Catalog tables that are always empty here, with their columns. A column is text unless it is marked: # for
a number, ? for a boolean, [] for an array."""

_UNDERSCORED: Final = ("json", "jsonb", "numeric", "uuid")
"""Types whose send and receive functions have an underscore in their names (`json_recv`), as time types do.
ADBC recognizes types by these names."""

_VIEWS: Final = {
    "pg_namespace": f"""SELECT *, {_OWNER} AS nspowner, NULL::VARCHAR[] AS nspacl
        FROM (VALUES ({_CATALOG}, 'pg_catalog'), ({_PUBLIC}, 'public')) AS t(oid, nspname)""",
    "pg_database": f"""SELECT 1 AS oid, {{database}} AS datname, {_OWNER} AS datdba, 6 AS encoding,
        'C' AS datcollate, 'C.UTF-8' AS datctype, false AS datistemplate, true AS datallowconn,
        -1 AS datconnlimit, 0 AS dattablespace, NULL::VARCHAR[] AS datacl""",
    "pg_roles": f"""SELECT {_OWNER} AS oid, {{user}} AS rolname, false AS rolsuper, true AS rolinherit,
        false AS rolcreaterole, false AS rolcreatedb, true AS rolcanlogin, false AS rolreplication,
        -1 AS rolconnlimit, NULL::TIMESTAMPTZ AS rolvaliduntil, false AS rolbypassrls""",
    "pg_settings": "FROM {settings}",
    "pg_class": f"""SELECT oid, name AS relname, {_PUBLIC} AS relnamespace, 0 AS reltype, 0 AS reloftype,
        {_OWNER} AS relowner, 0 AS relam, 0 AS reltablespace, 0 AS relpages, -1::FLOAT AS reltuples,
        0 AS reltoastrelid, false AS relhasindex, 'p' AS relpersistence, 'r' AS relkind, 0 AS relchecks,
        false AS relhasrules, false AS relhastriggers, false AS relhassubclass, false AS relrowsecurity,
        false AS relforcerowsecurity, 'd' AS relreplident, false AS relispartition,
        NULL::VARCHAR[] AS relacl, NULL::VARCHAR[] AS reloptions, NULL::VARCHAR AS relpartbound
        FROM {{tables}}""",
    "pg_tables": "SELECT 'public' AS schemaname, name AS tablename, 'etcray' AS tableowner FROM {tables}",
    "pg_attribute": """SELECT table_oid AS attrelid, column_name AS attname, oid AS atttypid,
        -1 AS attstattarget, typlen AS attlen, position AS attnum, -1 AS atttypmod, 'p' AS attstorage,
        '' AS attcompression, false AS attnotnull, false AS atthasdef, '' AS attidentity, '' AS attgenerated,
        false AS attisdropped, 0 AS attcollation, NULL::VARCHAR[] AS attacl FROM {columns}""",
    "pg_type": f"""SELECT * EXCLUDE (sql_name), {_CATALOG} AS typnamespace, {_OWNER} AS typowner,
        'b' AS typtype, ',' AS typdelim, 0 AS typrelid, false AS typnotnull, 0 AS typbasetype,
        -1 AS typtypmod, 0 AS typndims, 0 AS typcollation, NULL::VARCHAR AS typdefault,
        CASE WHEN typelem <> 0 THEN 'pg_catalog.array_in' ELSE typname || 'in' END AS typinput,
        CASE WHEN typelem <> 0 THEN 'array_' WHEN typcategory IN ('D', 'T') OR typname IN {_UNDERSCORED}
            THEN typname || '_' ELSE typname END || 'recv' AS typreceive,
        replace(typreceive, 'recv', 'send') AS typsend
        FROM {{types}}""",
    "pg_proc": f"""SELECT oid, name AS proname, {_PUBLIC} AS pronamespace, {_OWNER} AS proowner,
        'f' AS prokind, true AS proretset, 2249 AS prorettype FROM {{functions}}""",
    "pg_description": """SELECT oid AS objoid, 1259 AS classoid, 0 AS objsubid, description FROM {tables}
        UNION ALL SELECT oid, 1255, 0, description FROM {functions}""",
    f"{INFORMATION_SCHEMA}schemata": """SELECT {database} AS catalog_name, 'public' AS schema_name,
        'etcray' AS schema_owner""",
    f"{INFORMATION_SCHEMA}tables": """SELECT {database} AS table_catalog, 'public' AS table_schema,
        name AS table_name, 'BASE TABLE' AS table_type, 'NO' AS is_insertable_into FROM {tables}""",
    f"{INFORMATION_SCHEMA}columns": """SELECT {database} AS table_catalog, 'public' AS table_schema,
        table_name, column_name, position AS ordinal_position, NULL::VARCHAR AS column_default,
        'YES' AS is_nullable, CASE WHEN typelem <> 0 THEN 'ARRAY' ELSE sql_name END AS data_type,
        NULL::INTEGER AS character_maximum_length, NULL::INTEGER AS numeric_precision,
        NULL::INTEGER AS numeric_scale, 'pg_catalog' AS udt_schema, typname AS udt_name
        FROM {columns} ORDER BY table_oid, position""",
}

_UNKNOWN_SETTING: Final = "error('unrecognized configuration parameter \"' || a || '\"')"
_MACROS: Final = {
    **dict.fromkeys(("user", "current_user", "session_user", "current_role"), "() AS {user}"),
    **dict.fromkeys(("current_database", "current_catalog"), "() AS {database}"),
    "current_schema": "() AS 'public'",
    "current_schemas": "(a) AS CASE WHEN a THEN ['pg_catalog', 'public'] ELSE ['public'] END",
    "current_setting": f"""(a, b := false) AS coalesce({{setting_map}}[lower(a)],
        CASE WHEN NOT b THEN {_UNKNOWN_SETTING} END)""",
    "version": "() AS 'PostgreSQL ' || {setting_map}['server_version'] || ', DuckDB ' || version()",
    "pg_backend_pid": "() AS {setting_map}['etcray.process_id']::INTEGER",
    "set_config": """(a, b, c) AS CASE WHEN {setting_map}[lower(a)] = b THEN b
        ELSE error('set_config cannot change a setting: use SET') END""",
    "pg_advisory_unlock_all": "() AS ''",
    "pg_is_in_recovery": "() AS false",
    **dict.fromkeys(
        ("pg_table_is_visible", "pg_function_is_visible", "pg_type_is_visible", "pg_collation_is_visible"),
        "(a) AS true",
    ),
    **dict.fromkeys(
        ("has_table_privilege", "has_schema_privilege", "has_database_privilege"),
        "(a, b, c := NULL) AS lower(coalesce(c, b)::VARCHAR) IN ('select', 'usage', 'connect')",
    ),
    "pg_relation_is_publishable": "(a) AS false",
    "pg_get_userbyid": "(a) AS 'etcray'",
    "pg_encoding_to_char": "(a) AS 'UTF8'",
    **dict.fromkeys(("pg_table_size", "pg_relation_size", "pg_total_relation_size"), "(a) AS NULL::BIGINT"),
    **dict.fromkeys(
        (
            "pg_get_expr", "pg_get_indexdef", "pg_get_constraintdef", "pg_get_statisticsobjdef_columns",
            "col_description", "shobj_description", "pg_get_serial_sequence",
        ),
        "(a, b := NULL, c := NULL) AS NULL::VARCHAR",
    ),
    "obj_description": """(a, b := NULL) AS (SELECT t.description
        FROM (FROM {tables} UNION ALL BY NAME FROM {functions}) AS t(t_oid) WHERE t_oid = a)""",
    "pg_get_function_result": "(a) AS 'TABLE'",
    "pg_get_function_arguments": "(a) AS (SELECT t.arguments FROM {functions} AS t(t_oid) WHERE t_oid = a)",
    "format_type": "(a, b) AS (SELECT t.sql_name FROM {types} AS t(t_oid) WHERE t_oid = a)",
    "to_regtype": "(a) AS (SELECT min(t.oid) FROM {types} AS t WHERE a IN (t.typname, t.sql_name))",
    "to_regclass": """(a) AS coalesce(map {{'pg_class': 1259, 'pg_proc': 1255}}[a],
        (SELECT t.oid FROM {tables} AS t WHERE replace(a, '"', '') IN (t.name, 'public.' || t.name)))""",
    "quote_ident": """(a) AS CASE WHEN regexp_full_match(a, '[a-z_][a-z0-9_]*') THEN a
        ELSE '"' || replace(a, '"', '""') || '"' END""",
    "parse_ident": """(a) AS list_transform(string_split(a, '.'),
        lambda part: CASE WHEN part[1] = '"' THEN part[2:-2] ELSE lower(part) END)""",
    "generate_subscripts": "(a, b) AS unnest(generate_series(1, array_length(a, b)))",
    "array_lower": "(a, b) AS CASE WHEN len(a) > 0 THEN 1 END",
    "array_upper": "(a, b) AS nullif(len(a), 0)",
    f"{INFORMATION_SCHEMA}_pg_expandarray": "(a) AS {{'x': a[1], 'n': 1}}",
    "pg_partition_ancestors": "(a) AS a::BIGINT",
    "pg_get_keywords": "() AS TABLE SELECT keyword_name AS word FROM duckdb_keywords()",
}  # fmt: skip
"""The catalog's functions. `_pg_expandarray` is a stub, because it is only ever applied to the columns of
pg_index, which is empty."""

TABLES: Final = frozenset({*_EMPTY, *_VIEWS})
FUNCTIONS: Final = frozenset(_MACROS)
NAMES: Final = TABLES | {POSTGRES_FUNCTION + name for name in FUNCTIONS}
"""The names of the catalog's tables and functions, as they appear in a rewritten statement."""

_Row = Sequence[str | int]


def described_tables(names: Set[str], *, sees_all: bool) -> list[str]:
    """The history's tables that must be defined before the `definitions` of these names."""
    return _visible(sees_all) if any("{columns}" in _VIEWS.get(name, "") for name in names) else []


def definitions(names: Set[str], settings: Mapping[str, str], *, sees_all: bool) -> list[str]:
    """The statements that define the catalog's views and macros in `names`. Other names are ignored."""
    wanted = sorted(names & NAMES)
    parts = _parts(settings, sees_all) if wanted else {}
    made = []
    for name in wanted:
        if name in _EMPTY:
            made.append(f"CREATE VIEW {name} AS SELECT {', '.join(map(_null, _EMPTY[name].split()))} LIMIT 0")
        elif name in _VIEWS:
            made.append(f"CREATE VIEW {name} AS {_VIEWS[name].format_map(parts)}")
        else:
            made.append(
                f"CREATE MACRO {name}{_MACROS[name.removeprefix(POSTGRES_FUNCTION)].format_map(parts)}"
            )
    return made


def _visible(sees_all: bool) -> list[str]:
    return [name for name in schema.TABLES if sees_all or name not in schema.ROOT_ONLY]


def _null(column: str) -> str:
    kind = {"#": "BIGINT", "?": "BOOLEAN"}.get(column[0], "VARCHAR")
    return f"NULL::{kind}{'[]' if column.endswith('[]') else ''} AS {column.strip('#?[]')}"


def _values(columns: str, rows: Iterable[_Row]) -> str:
    listed = (", ".join(literal(one) if isinstance(one, str) else str(one) for one in row) for row in rows)
    return f"(FROM (VALUES {', '.join(f'({row})' for row in listed)}) AS v({columns}))"


def _parts(settings: Mapping[str, str], sees_all: bool) -> dict[str, str]:
    """The SQL for each {placeholder} in the definitions."""
    oids = {name: oid for oid, name in enumerate(schema.TABLES, _FIRST_TABLE) if name in _visible(sees_all)}
    functions = [
        (oid, name, arguments.removesuffix(")"), description)
        for oid, (signature, description) in enumerate(schema.TABLE_FUNCTIONS.items(), _FIRST_FUNCTION)
        for name, _, arguments in [signature.partition("(")]
        if sees_all or name not in schema.ROOT_ONLY
    ]
    scalars = [(t.oid, t.name, t.size, t.category, 0, t.array_oid, t.sql_name) for t in TYPES]
    arrays = [(t.array_oid, f"_{t.name}", -1, "A", t.oid, 0, f"{t.sql_name}[]") for t in TYPES if t.array_oid]
    types = _values("oid, typname, typlen, typcategory, typelem, typarray, sql_name", [*scalars, *arrays])
    mapped = [
        row for name, t in BY_DUCKDB_NAME.items() for row in ((name, t.oid), (f"{name}[]", t.array_oid))
    ]
    described = " UNION ALL ".join(
        f"""SELECT {oid} AS table_oid, '{name}' AS table_name, (row_number() OVER ())::INTEGER AS position,
            column_name, column_type FROM (DESCRIBE {name})"""
        for name, oid in oids.items()
    )
    return {
        "user": literal(settings["session_authorization"]),
        "database": literal(settings["etcray.database"]),
        "settings": _values("name, setting", settings.items()),
        "setting_map": f"(map {{{', '.join(f'{literal(k)}: {literal(v)}' for k, v in settings.items())}}})",
        "tables": _values("oid, name, description", [(oids[one], one, schema.TABLES[one]) for one in oids]),
        "functions": _values("oid, name, arguments, description", functions),
        "types": types,
        "columns": f"""({described}) LEFT JOIN {_values("column_type, type_oid", mapped)} USING (column_type)
            JOIN {types} ON oid = coalesce(type_oid, {JSON.oid})""",
    }
