"""Generates typed PostgreSQL expressions over a few awkward rows, and compares the answers of two servers."""

from __future__ import annotations

import json
import math
import random
import re
from collections.abc import Iterator, Sequence

import psycopg

ZONE = "Europe/Berlin"
ROWS = r"""(VALUES
    (1, 7, 10000000000, 2.5, 2.5::float8, 'ab_c', true, '2026-03-29 00:30:01.25+00'::timestamptz,
        '2026-01-31 23:59:59.999'::timestamp, '2024-02-29'::date, '1 day 2 hours'::interval,
        '{"a": {"b": [1, 2.50, "x"]}, "c": "é", "0": null}'::json, ARRAY[1, 2, 2],
        ARRAY['a', 'b'], 'ab'::bytea),
    (2, -3, -5, -0.5, -0.5, ' É%x ', false, '2025-10-25 12:00:00+00', '2021-01-03 00:00:00', '2021-01-03',
        '14 months 3.5 seconds', '[1, {"a": "x"}, [true], "q\"r"]', ARRAY[3, NULL],
        ARRAY['', NULL], '\x00ff'),
    (3, 0, 2, 1234.567, 1e-7, '', NULL, '1969-12-31 23:59:58.5+00', '2025-10-26 02:30:00', '1999-12-31',
        '-90 minutes', '"a"', '{}', '{}', ''),
    (4, 2, 3, 0, 1234.5, E'12\n3,a,,b\\', true, '2026-10-25 00:30:00+00', '2026-03-29 02:30:00', '2026-03-29',
        '36 hours', '{"c":1e2,"a":{"b":null,"aa":[]}}', ARRAY[2], ARRAY['a,b'], 'é'),
    (5, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL)
) AS sample(id, i, l, n, f, s, b, z, t, d, v, j, ia, sa, y)"""

LEAVES = {
    "int": "i ; i ; id ; 0 ; 1 ; 2 ; 3 ; -1 ; -2 ; 10 ; NULL::int",
    "big": "l ; l ; 4000000000 ; i::bigint",
    "num": "n ; n ; 0.1 ; 1.5 ; -2.675 ; 1e3 ; 3.00",
    "float": "f ; f ; 0.5::float8 ; 3::float ; 1.5::real",
    "text": r"s ; s ; s ; 'a' ; '' ; 'b' ; ',' ; 'É' ; ' x' ; '12' ; NULL::text ; E'e\u0301\u00a0'",
    "bool": "b ; b ; true ; false ; NULL::bool",
    "tz": "z ; z ; timestamptz '2026-03-28 12:00' ; '2026-07-01T00:00:00Z'::timestamptz",
    "ts": "t ; t ; timestamp '2020-02-29 13:00:05.000007'",
    "date": "d ; d ; date '2026-01-31'",
    "span": "v ; v ; interval '1 day' ; interval '1 mon' ; interval '1.5 hours' ; interval '2' day",
    "json": """j ; j ; j ; '{"a": [0, {"b": 1.0}]}'::json""",
    "jsonb": """j::jsonb ; j::jsonb ; '{"a": {"b": [2.5]}}'::jsonb ; '[1]'::jsonb ; '1.0'::jsonb""",
    "ints": "ia ; ia ; ARRAY[2] ; '{1,NULL}'::int[]",
    "texts": "sa ; sa ; ARRAY['a']",
    "bytes": r"y ; y ; '\x61'::bytea ; 'a\\b'::bytea",
    "compare": "= ; <> ; < ; <= ; > ; >=",
    "arithmetic": "+ ; - ; * ; / ; %",
    "unit": """microseconds ; milliseconds ; second ; minute ; hour ; day ; week ; month ; quarter ; year ;
        century""",
    "field": """microseconds ; milliseconds ; second ; minute ; hour ; day ; week ; month ; quarter ; year ;
        epoch ; dow ; isodow ; doy ; isoyear ; decade ; timezone""",
    "like": r"'a%' ; '%\_%' ; '%\%%' ; '_' ; '%é%' ; '' ; '%\\' ; '12_3%' ; 'a' || '%' ; '%\b%'",
    "similar": r"'%c' ; 'a(b|x)%' ; '[a-c_]+' ; '%\%%' ; '.%' ; '_*' ; 'ab|' ; '\d{2}%' ; '%' || 'b'",
    "regex": r"""'b' ; '^a.*c$' ; '2.3' ; '\w' ; '\s+' ; '[[:upper:]]' ; '(\d)(\d)' ; 'a|ab' ; '\b' ; ',' ;
        'x*' ; '[^a-z,]+' ; '(?i)é' ; '\W$' ; '^.' ; '(x)?a' ; ('a' || '+') ; '\s*,\s*'""",
    "key": "'a' ; 'a' ; 'b' ; 'c' ; '0' ; 0 ; 1 ; -1 ; 3 ; '' ; id - 1 ; left(s, 1)",
    "path": """'{a}' ; '{a,b}' ; '{a,b,1}' ; '{1,a}' ; '{}' ; '{-1}' ; '{0}' ; '{c}' ; ARRAY['a', 'b'] ;
        sa""",
    "document": """'{"a": {}}' ; '{"c": "é"}' ; '{"a": {"b": ["x", 2.5]}}' ; '1' ; '[[]]' ; '{"b": null}' ;
        '[{"a": "x"}]' ; '"a"' ; '{"c": 100}' ; '{}' ; '[true]'""",
    "clock": """'YYYY-MM-DD HH24:MI:SS.MS' ; 'Dy, DD Mon YY' ; 'FMDay FMDD Month' ; 'HH12:MI AM' ;
        'IYYY-IW-ID' ; 'yyyymmdd"T"hh24miss.US' ; 'DDD D Q' ; 'MONTH day' ; 'FMHH24:FMMI pm' ; 'YYY' ;
        'SSSS' ; 'TZ' ; ''""",
    "digits": """'9999' ; 'FM9,999.99' ; '0000.0' ; '99,990.00' ; 'FM0009' ; '9999.999' ; 'FM9999.09' ;
        'S9' ; '9'""",
    "zone": "'UTC' ; 'Asia/Kolkata' ; 'America/New_York' ; 'CET' ; '+02' ; 'utc'",
}
_FORMS = {
    "int": """<int> <arithmetic> <int> ; - <int> ; abs(<int>) ; <int> & <int> ; <int> | <int> ; ~ <int> ;
        <int> << <int> ; <int> >> <int> ; mod(<int>, <int>) ; gcd(<int>, <int>) ; lcm(<int>, <int>) ;
        <num>::int ; <float>::int ; <bool>::int ; <text>::int ; length(<text>) ; length(<bytes>) ;
        octet_length(<text>) ; bit_length(<text>) ; char_length(<text>) ; ascii(<text>) ;
        strpos(<text>, <text>) ; position(<text> in <text>) ; <date> - <date> ; <ints>[<int>] ;
        array_length(<ints>, <int>) ; cardinality(<texts>) ; array_position(<ints>, <int>) ; <jsonb>::int ;
        (SELECT <int>) ; json_array_length(CASE id WHEN 2 THEN <json> END)""",
    "big": """<big> <arithmetic> <int> ; <big> <arithmetic> <big> ; <num>::bigint ; <big> >> <int> ;
        sum(<int>) <over> ; count(<text>) <over> ; rank() OVER (ORDER BY <int> DESC) ;
        dense_rank() OVER (ORDER BY <text>) ; row_number() OVER (ORDER BY <ints> DESC, id) ;
        bit_or(<big>) <over> ; ntile(2) OVER (ORDER BY <span>, id)""",
    "num": """<num> <arithmetic> <num> ; <num> <arithmetic> <int> ; <big> / <num> ; round(<num>) ;
        round(<num>, <int>) ; round(<num>, 2) ; trunc(<num>) ; trunc(<num>, <int>) ; floor(<num>) ;
        ceil(<num>) ; sign(<num>) ; abs(<num>) ; <int>::numeric ; <float>::numeric ; <text>::numeric ;
        <num>::numeric(12, 1) ; <float>::numeric(12, 2) ; sqrt(abs(<num>)) ; <num> ^ 2 ; ln(<num>) ;
        log(2, <num>) ; factorial(<int>) ; extract(<field> from <tz>) ; extract(<field> from <ts>) ;
        extract(<field> from <date>) ; extract(<field> from <span>) ; sum(<big>) <over> ;
        avg(<int>) <over> ; avg(<num>) <over> ; stddev(<int>) <over> ; var_pop(<num>) <over> ;
        <num> + '0.25'""",
    "float": """<float> + <int> ; <float> * <num> ; <int> / <float> ; round(<float>) ; round(<int>) ;
        floor(<int>) ; ceil(<float>) ; trunc(<float>) ; sign(<float>) ; sqrt(<int>) ; <int> ^ <int> ;
        exp(<int>) ; log(<float>) ; cbrt(<int>) ; atan2(<float>, <int>) ; sin(<num>) ; degrees(<float>) ;
        <num>::float8 ; date_part('<field>', <tz>) ; date_part('<field>', <span>) ; avg(<float>) <over> ;
        stddev_pop(<float>) <over> ;
        (corr(<int>, <float>) <over>)::numeric(20, 9)::float8 ;
        regr_slope(<int>, <float>) <over> ;
        regr_intercept(<int>, <float>) <over> ; covar_samp(<int>, <float>) <over> ;
        cume_dist() OVER (ORDER BY <num> DESC) ; percent_rank() OVER (ORDER BY <bool>)""",
    "text": r"""<text> || <text> ; <text> || <any> ; <any>::text ; <text>::varchar(2) ; <any>::varchar(3) ;
        <text>::char(2) ; upper(<text>) ; lower(<text>) ; trim(<text>) ; ltrim(<text>) ;
        rtrim(<text>, <text>) ; trim(both <text> from <text>) ; left(<text>, <int>) ; right(<text>, <int>) ;
        repeat(<text>, <int>) ; substr(<text>, <int>) ; substring(<text> from <int> for <int>) ;
        substring(<text> from <regex>) ; lpad(<text>, <int>) ; rpad(<text>, <int>, <text>) ;
        replace(<text>, <text>, <text>) ; reverse(<text>) ; translate(<text>, <text>, <text>) ;
        split_part(<text>, <text>, <int>) ; md5(<text>) ; md5(<bytes>) ; to_hex(<int>) ; to_hex(<big>) ;
        chr(<int> + 230) ; concat(<text>, <any>) ; concat_ws(<text>, <any>, <text>) ;
        regexp_replace(<text>, <regex>, '[\&]') ; format('%s', <text>) ;
        regexp_replace(<text>, <regex>, '\1', 'g') ; regexp_replace(<text>, <regex>, '-', 'gi') ;
        array_to_string(<texts>, <text>) ; array_to_string(<ints>, ',') ; <json> ->> <key> ;
        <jsonb> ->> <key> ; <json> #>> <path> ; <jsonb> #>> <path> ;
        json_extract_path_text(<json>, 'a', 'b') ; <texts>[<int>] ; to_char(<tz>, <clock>) ;
        to_char(<ts>, <clock>) ; to_char(<date>, <clock>) ; to_char(<num>, <digits>) ;
        to_char(<int>, <digits>) ; string_agg(<text>, <text>) <over> ; overlay(<text> placing 'x' from 2)""",
    "bool": """<int> <compare> <num> ; <float> <compare> <int> ; <T> <compare> <T> ; <tz> <compare> <date> ;
        <ts> <compare> <tz> ; <num> <compare> '2.54' ; <tz> <compare> '2026-03-29 01:30' ;
        <date> <compare> '2021-01-03 10:00' ; <ts> <compare> '2021-01-03 01:00+02' ;
        <span> <compare> '26 h' ; <T> IS NULL ; <T> IS DISTINCT FROM <T> ; <T> IN (<T>, <T>) ;
        <T> NOT IN (<T>, <T>) ; <T> BETWEEN <T> AND <T> ; (<int>, <text>) <compare> (<int>, <text>) ;
        (<int>, <int>) IS NULL ; (<int>, <text>) NOT IN ((7, 'a'), (<int>, <text>)) ;
        (<int>, <int>) IN (SELECT 7, <int>) ; <int> <compare> ANY (<ints>) ; <text> <> ALL (<texts>) ;
        <int> = ANY ('{2,7}') ; <int> NOT IN (SELECT <int>) ; NOT <bool> ; <bool> AND <bool> ;
        <bool> OR <bool> ; <bool> IS NOT TRUE ; <int>::bool ; <text> LIKE <like> ; <text> NOT ILIKE <like> ;
        <text> LIKE <like> ESCAPE '%' ; <text> SIMILAR TO <similar> ; <text> NOT SIMILAR TO <similar> ;
        <text> ~ <regex> ; <text> !~* <regex> ; starts_with(<text>, <text>) ; <jsonb> @> <document> ;
        <jsonb> @> <jsonb> ; <document> <@ <jsonb> ; <jsonb> = <document> ; <ints> @> <ints> ;
        <texts> <@ <texts> ; <ints> && <ints> ; <ints> @> '{2}' ; bool_and(<bool>) <over>""",
    "tz": """<tz> + <span> ; <tz> - <span> ; date_trunc('<unit>', <tz>) ; date_trunc('<unit>', <date>) ;
        <ts> AT TIME ZONE <zone> ; <ts>::timestamptz ; <date>::timestamptz ; to_timestamp(<num>) ;
        to_timestamp(<big>) ; <tz>::text::timestamptz""",
    "ts": """<ts> + <span> ; <date> - <span> ; date_trunc('<unit>', <ts>) ; <tz> AT TIME ZONE <zone> ;
        <tz>::timestamp ; <ts>::timestamp(0) ; <tz>::text::timestamp ; <date> + <ts>::time ;
        make_timestamp(2026, 3, <int>, 1, 2, <float>)""",
    "date": """<date> + <int> ; <date> - length(<text>) ; <tz>::date ; <ts>::date ;
        make_date(2026, <int>, 2)""",
    "span": """<tz> - <tz> ; <ts> - <ts> ; <tz> - <date> ; <span> + <span> ; <span> - <span> ; - <span> ;
        <span> * <int> ; <num> * <span> ; <span> / <int> ; <span> * <float> ; age(<tz>, <tz>) ;
        age(<ts>, <ts>) ; <span>::text::interval""",
    "json": "<json> -> <key> ; <json> #> <path> ; json_extract_path(<json>, 'a') ; <jsonb>::json",
    "jsonb": "<json>::jsonb ; <jsonb> -> <key> ; <jsonb> #> <path> ; <jsonb> || <jsonb> ; <jsonb> - 'a'",
    "ints": """<ints> || <ints> ; <ints> || <int> ; array_append(<ints>, <int>) ;
        array_prepend(<int>, <ints>) ; array_cat(<ints>, <ints>) ; ARRAY[<int>, <int>] ;
        <ints>[<int>:<int>] ; <ints>[:<int>] ; array_agg(<int>) <over> ;
        ARRAY(SELECT x FROM unnest(<ints>) x ORDER BY x DESC) ;
        ARRAY(SELECT generate_series(<int>, <int>) ORDER BY 1)""",
    "texts": "string_to_array(<text>, <text>) ; regexp_split_to_array(<text>, <regex>) ; <ints>::text[]",
    "bytes": "<bytes> || <bytes> ; sha256(<bytes>) ; <text>::bytea",
}
_OF_ANY_TYPE = """coalesce(<T>, <T>) ; nullif(<T>, <T>) ; greatest(<T>, <T>) ; least(<T>, <T>) ;
    CASE WHEN <bool> THEN <T> ELSE <T> END ; max(<T>) <over> ; lag(<T>) OVER (ORDER BY id) ;
    lead(<T>, 2, <T>) OVER (ORDER BY id) ; first_value(<T>) OVER (ORDER BY <int> DESC, id)"""
_WINDOWS = (
    "OVER (ORDER BY id)",
    "OVER (ORDER BY i DESC ROWS 1 PRECEDING)",
    "FILTER (WHERE b) OVER (ORDER BY id)",
)
_HOLE = re.compile(r"<(\w+)>")


def _listed(text: str) -> list[str]:
    return re.split(r"\s;\s+", text)


def _filled(form: str, kind: str, depth: int, rng: random.Random) -> str:
    """Some operands get no brackets, so that the precedence of operators is compared too."""

    def fill(hole: re.Match[str]) -> str:
        name = kind if hole[1] == "T" else rng.choice(list(_FORMS)) if hole[1] == "any" else hole[1]
        if name == "over":
            return rng.choice(_WINDOWS)
        if name not in _FORMS:
            return rng.choice(_listed(LEAVES[name]))
        if not depth or rng.random() < 0.4:
            return f"({rng.choice(_listed(LEAVES[name]))})"
        inner = expression(name, depth - 1, rng)
        return inner if rng.random() < 0.2 else f"({inner})"

    return _HOLE.sub(fill, form)


def expression(kind: str, depth: int, rng: random.Random) -> str:
    if rng.random() < 0.1:
        return _filled(rng.choice(_listed(_OF_ANY_TYPE)), kind, depth, rng)
    return _filled(rng.choice(_listed(_FORMS[kind])), rng.choice(list(_FORMS)), depth, rng)


def every_form(seed: int, depth: int) -> Iterator[str]:
    """One expression of each form. PostgreSQL refuses some of them."""
    rng = random.Random(seed)
    for kind, forms in _FORMS.items():
        for form in _listed(forms):
            yield _filled(form, rng.choice(list(_FORMS)), depth, rng)
        for form in ("to_json(<T>)", "json_build_object('k', <T>)", *rng.sample(_listed(_OF_ANY_TYPE), 3)):
            yield _filled(form, kind, depth, rng)


Column = tuple[int, list[str | None]]
"""The type, and the values as text."""


def columns_of(connection: psycopg.Connection, sql: str) -> list[Column]:
    result = connection.execute(sql).pgresult
    cells = (
        (result.get_value(row, place) for row in range(result.ntuples)) for place in range(result.nfields)
    )
    return [
        (result.ftype(place), [None if one is None else one.decode() for one in column])
        for place, column in enumerate(cells)
    ]


def answers(
    connection: psycopg.Connection, expressions: Sequence[str], together: int
) -> dict[str, Column | str]:
    """The values of each expression for the sample's rows, or its error."""
    found: dict[str, Column | str] = {}
    for start in range(0, len(expressions), together):
        some = expressions[start : start + together]
        try:
            found |= zip(
                some, columns_of(connection, f"SELECT {', '.join(some)} FROM {ROWS} ORDER BY id"), strict=True
            )
        except psycopg.DatabaseError as error:
            assert not connection.broken, some
            found |= (
                {some[0]: str(error)} if len(some) == 1 else answers(connection, some, -(-len(some) // 3))
            )
    return found


def _rounded(number: str) -> float:
    return float(f"{float(number):.12g}")


def agree(expected: Column, found: Column) -> bool:
    """Numbers may differ in their last digits and in trailing zeros, and JSON in white space."""

    def is_same(a: str | None, b: str | None) -> bool:
        if a is None or b is None or a == b:
            return a == b
        if expected[0] in (700, 701, 1700):
            return math.isclose(
                float(a), float(b), rel_tol=1e-6 if expected[0] == 700 else 1e-12, abs_tol=1e-15
            )
        return expected[0] == 114 and json.loads(a, parse_float=_rounded) == json.loads(
            b, parse_float=_rounded
        )

    return len(expected[1]) == len(found[1]) and all(map(is_same, expected[1], found[1]))
