"""Generates rows and typed queries for sql_diff.py and view_diff.py from a seed.

Every query has one correct result in PostgreSQL:
- LIMIT and order-dependent functions sort by a unique key.
- Floats in the data are multiples of 1/8, so their sums do not depend on the order of the rows.
- An approximate value, such as a quotient, is only returned or rounded. It is not compared, grouped or cast to text.
- Equal intervals can have different fields, and a group or an extreme can return any of them. Such a result is only
  counted or compared.
- An expression that is meant to fail is evaluated for every row of a scan, so that no plan can skip it.
"""

import datetime
import decimal
import re

COLUMNS = {
    "orders": dict(id="int", cust="int", qty="int", big="bigint", price="numeric", weight="float", item="text",
                   paid="bool", placed="timestamptz", due="date"),
    "events": dict(id="int", cust="int", big="bigint", amount="numeric", score="float", label="text",
                   seen="timestamptz"),
    "customers": dict(cust="int", name="text", city="text", credit="numeric", vip="bool", born="date"),
}
KEYS = {"orders": "id", "events": "id", "customers": "cust"}
WORDS = ["tea", "Tea", "pot", "green tea", "", " pad ", "a_b", "50%", "it's", "Zürich", "x,y,z", "42", "naïve café",
         "Straße"]
TYPES = ["int", "bigint", "numeric", "float", "text", "bool", "date", "timestamptz", "timestamp", "interval"]
COMMON_TYPES = TYPES[:8]

# `{type}` stands for an expression of that type, `{@type}` for a column, and `{=list}` for an entry of CHOICES.
CHOICES = {
    "cmp": ["=", "<>", "<", "<=", ">", ">="],
    "not": ["", "NOT "],
    "setop": ["UNION", "INTERSECT", "INTERSECT ALL", "EXCEPT", "EXCEPT ALL"],
    "small": ["1", "2", "3", "7"],
    "offset": ["-2", "0", "1", "2", "5"],
    "places": ["-1", "0", "1", "2", "3"],
    "zone": ["'UTC'", "'America/New_York'", "'Europe/Berlin'", "'Asia/Kolkata'", "'Australia/Sydney'"],
    "unit": ["'second'", "'minute'", "'hour'", "'day'", "'week'", "'month'", "'quarter'", "'year'"],
    "datefield": ["year", "quarter", "month", "week", "day", "dow", "isodow", "doy", "isoyear", "epoch"],
    "timefield": ["hour", "minute", "second", "milliseconds", "epoch", "day"],
    "template": ["'YYYY-MM-DD'", "'HH24:MI:SS.MS'", "'Mon DD, YYYY'", "'FMDay, FMDD FMMonth'", "'IYYY-\"W\"IW'",
                 "'HH12:MI am'", "'YYYY \"Q\"Q'", "'Day DDD'", "'dy MONTH yy'"],
    "like": ["'t%'", "'%ea'", "'_o_'", "'%\\%'", "'a\\_b'", "'%'", "'%!%' ESCAPE '!'", "'%É%'"],
    "regex": ["'^t'", "'e+'", "'[0-9]+'", "'(a|o)'", "'\\s'", "'^.{3}$'", "'[[:alpha:]]{4}'"],
    "needle": ["'e'", "'tea'", "','", "' '", "'ü'"],
}
FORMS = {
    "int": [
        "({int} + {int})", "({int} - {int})", "({int} * {=small})", "({int} / {=small})", "({int} % {=small})",
        "(- {int})", "abs({int})", "mod({int}, {=small})", "({int} / nullif({int}, 0))", "length({text})",
        "position({=needle} IN {text})", "strpos({text}, {text})", "ascii({text})", "octet_length({text})",
        "CAST({numeric} AS int)", "({float})::int", "({bool})::int", "({date} - {date})", "({int} & 6)",
        "({int})::text::int", "(ARRAY[{int}, {int}, 7])[{int} % 4]",
    ],
    "bigint": [
        "({bigint} + {int})", "({int} - {bigint})", "({bigint} / {=small})", "({bigint} % 1000)", "abs({bigint})",
        "({int})::bigint", "({bigint} * {=small})", "({numeric})::bigint", "coalesce({bigint}, {int})",
    ],
    "numeric": [
        "({numeric} + {numeric})", "({numeric} - {int})", "({numeric} * {@numeric})", "({int} * 1.19)",
        "({bigint} + 0.5)", "({numeric} % 2.5)", "round({numeric}, {=places})", "trunc({numeric}, {=places})",
        "round({numeric})", "ceil({numeric})", "floor({numeric})", "abs({numeric})", "sign({numeric})",
        "(- {numeric})", "({numeric})::numeric(20, 1)", "({float})::numeric(20, 2)", "({int})::numeric",
        "round({@numeric} / {=small}, 2)", "EXTRACT({=datefield} FROM {date})", "coalesce({numeric}, {int})",
        "EXTRACT({=datefield} FROM {timestamptz})", "EXTRACT({=timefield} FROM {timestamp})",
        "EXTRACT({=timefield} FROM {interval})",
    ],
    "float": [
        "({float} + {float})", "({float} * {int})", "({float} - 0.25)", "({float} / 4)", "abs({float})",
        "round({float})", "floor({float})", "ceil({float})", "trunc({float})", "({int})::float8",
        "({int} ^ 2)", "date_part('hour', {timestamptz})", "greatest({float}, {int})", "sign({float})",
    ],
    "text": [
        "({text} || {text})", "({text} || {int})", "upper({text})", "lower({text})", "initcap({text})",
        "trim({text})", "ltrim({text}, 't ')", "trim(TRAILING 'a' FROM {text})", "reverse({text})",
        "substring({text} FROM {=offset} FOR {=small})", "substr({text}, {=offset})", "left({text}, {=offset})",
        "substring({text} FROM {=regex})", "right({text}, {=offset})", "replace({text}, {=needle}, '-')",
        "lpad({text}, {=small}, '*')", "rpad({text}, 8)", "repeat({text}, {=offset})", "translate({text}, 'ae', 'A')",
        "split_part({text}, {=needle}, {=small})", "concat({text}, {int}, {bool})", "concat_ws('/', {text}, {date})",
        "regexp_replace({text}, {=regex}, '<\\&>', 'g')", "regexp_replace({text}, '(.)(.)', '\\2\\1')",
        "({text})::varchar(3)", "({bigint})::text", "({@numeric})::text", "({float})::text", "({bool})::text",
        "({date})::text", "({timestamptz})::text", "({timestamp})::text", "({interval})::text",
        "to_char({timestamptz}, {=template})", "to_char({date}, {=template})", "round({numeric}, 1)::text",
    ],
    "bool": [
        "({same} {=cmp} {same})", "({same} {=cmp} {same})", "({int} {=cmp} {numeric})", "({bigint} {=cmp} {int})",
        "({float} {=cmp} {numeric})", "({date} {=cmp} {timestamptz})", "({@timestamptz} {=cmp} '2026-02-14')",
        "({@numeric} {=cmp} '19.995')", "({bool} AND {bool})", "({bool} OR {bool})", "(NOT {bool})",
        "({same} IS {=not}NULL)", "({same} IS {=not}DISTINCT FROM {same})", "({bool} IS {=not}TRUE)",
        "({same} {=not}BETWEEN {same} AND {same})", "({same} {=not}IN ({same}, {same}))",
        "({int} {=not}IN (1, 2, 3, 5, NULL))", "({text} {=not}IN ('tea', 'pot', '', '42'))",
        "({text} {=not}LIKE {=like})", "({text} ILIKE {=like})", "({text} ~ {=regex})", "({text} !~* {=regex})",
        "starts_with({text}, {=needle})", "({int} = ANY (ARRAY[1, 2, 3]))", "({text} SIMILAR TO '(t|p)%')",
    ],
    "date": [
        "({date} + {int})", "({date} - {=small})", "({timestamptz})::date", "CAST({timestamp} AS date)",
        "to_date(to_char({date}, 'DD.MM.YYYY'), 'DD.MM.YYYY')", "make_date(2024, 2, abs({int}) % 29 + 1)",
    ],
    "timestamptz": [
        "({timestamptz} + {interval})", "({timestamptz} - {interval})", "date_trunc({=unit}, {timestamptz})",
        "date_trunc({=unit}, {date})", "({timestamp} AT TIME ZONE {=zone})", "({date})::timestamptz",
        "to_timestamp(1771000000 + {int})", "date_bin('15 minutes', {timestamptz}, TIMESTAMPTZ '2020-01-01')",
    ],
    "timestamp": [
        "({timestamptz} AT TIME ZONE {=zone})", "({date} + {interval})", "({date} - {interval})",
        "({timestamptz})::timestamp", "date_trunc({=unit}, {timestamp})", "({timestamp} + {interval})",
    ],
    "interval": [
        "({@timestamptz} - {timestamptz})", "({interval} + {interval})", "({interval} * {=small})", "(- {interval})",
        "({interval} / 4)", "age({timestamptz}, {timestamptz})", "({int} * INTERVAL '1 minute')",
    ],
}
# Intervals that are often equal although their fields differ.
DURATIONS = [
    "({@int} * INTERVAL '12 hours')", "({@int} * INTERVAL '1 day')", "({@int} % 3 * INTERVAL '1 month')",
    "({@int} * INTERVAL '10 days')",
]
# Queries over `d`, which has a unique `id`, the intervals `x` and `y`, and an integer `n`.
DURATION_QUERIES = [
    "SELECT min(id), count(*) FROM d GROUP BY x", "SELECT count(*), x IS NULL FROM d GROUP BY ROLLUP (x, n)",
    "SELECT count(*) FROM (SELECT DISTINCT x, y FROM d) s", "SELECT DISTINCT ON (x) id FROM d ORDER BY x, id",
    "SELECT n, count(DISTINCT x), min(x) {=cmp} max(y) FROM d GROUP BY n", "SELECT id, nullif(x, y) FROM d",
    "SELECT count(*) FROM (SELECT x FROM d {=setop} SELECT y FROM d) s",
    "SELECT id FROM d WHERE x {=not}IN (SELECT y FROM d WHERE n = {=small})",
    "SELECT id FROM d WHERE x {=cmp} ANY (SELECT y FROM d WHERE n = {=small})",
    "SELECT d.id, e.id FROM d JOIN d e ON d.x = e.y", "SELECT string_agg(id::text, ',' ORDER BY x, id) FROM d",
    "SELECT id, rank() OVER (ORDER BY x), count(*) OVER (PARTITION BY y) FROM d",
    "SELECT id, sum(n) OVER (ORDER BY x GROUPS BETWEEN 1 PRECEDING AND CURRENT ROW) FROM d",
]
GENERIC_FORMS = [
    "CASE WHEN {bool} THEN {T} ELSE {T} END", "CASE WHEN {bool} THEN {T} WHEN {bool} THEN {T} END",
    "CASE {int} WHEN 1 THEN {T} WHEN 2 THEN NULL ELSE {T} END", "coalesce({T}, {T})", "nullif({T}, {T})",
    "greatest({T}, {T})", "least({T}, {T}, {T})",
]
APPROXIMATE_FORMS = [
    "{numeric} / nullif({numeric}, 0)", "{int} / 3.0", "{float} / nullif({float}, 0)", "sqrt(abs({float}))",
    "sqrt(abs({numeric}))", "ln(abs({float}) + 1)", "exp({int} % 5)", "power({@numeric}, 2)", "{float} * {numeric}",
    "log(abs({int}) + 1)", "({numeric})::float8", "sin({float})", "100.0 * {int} / nullif({int}, 0)",
]
FAILING_FORMS = [
    "{@int} * 100000000", "{@int} + 2147483640", "{@bigint} * {@bigint}", "({@bigint})::int", "10 / {@int}",
    "{@int} % ({@int} - 3)", "{@numeric} / ({@int} - 1)", "{@float} / {@int}", "({@text})::int", "sqrt({@float})",
    "({@numeric})::numeric(4, 2)", "ln({@int})", "({@text})::date", "({@int} * 1000)::smallint", "{@text} = {@int}",
    "{@text} + 1", "{@date} > {@int}", "coalesce({@int}, {@text})", "lower({@int})", "{@int} = 'tea'",
    "substr({@text}, 1, {@int})", "{@int} LIKE '1%'",
]
AGGREGATES = [
    "count(*)", "count({same})", "count(DISTINCT {same})", "sum({int})", "sum({bigint})", "sum({numeric})",
    "sum({float})", "sum(DISTINCT {int})", "avg({int})", "avg({bigint})", "avg({numeric})", "avg({float})",
    "min({ordered})", "max({ordered})", "bool_and({bool})", "bool_or({bool})", "count(*) FILTER (WHERE {bool})",
    "sum({numeric}) FILTER (WHERE {bool})", "round(avg({@numeric}), 2)", "stddev({@float})", "variance({@int})",
    "stddev_pop({@numeric})", "sum({@numeric}) / nullif(count({same}), 0)", "max({int}) - min({int})",
    "string_agg({text}, ',' ORDER BY {key})", "percentile_cont(0.5) WITHIN GROUP (ORDER BY {@float})",
    "coalesce(sum({int}), 0)", "sum(CASE WHEN {bool} THEN 1 ELSE 0 END)", "avg({@timestamptz} - {@timestamptz})",
]
RANKINGS = ["rank()", "dense_rank()", "percent_rank()", "cume_dist()", "count(*)", "sum({int})", "avg({numeric})",
            "avg({=small})"]
POSITIONS = ["row_number()", "ntile(4)", "lag({same})", "lead({int}, 2, 0)", "first_value({same})"]
FRAMED = ["sum({numeric})", "sum({bigint})", "avg({int})", "min({ordered})", "count({same})", "last_value({same})",
          "nth_value({same}, 2)"]
FRAMES = ["", "ROWS BETWEEN 2 PRECEDING AND CURRENT ROW", "ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING",
          "ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING", "ROWS BETWEEN 1 FOLLOWING AND 3 FOLLOWING"]


def random_value(rng, kind):
    if kind == "int":
        return rng.choice([rng.randint(0, 5), rng.randint(-9, 40)])
    if kind == "bigint":
        return rng.choice([rng.randint(-5, 20), rng.randint(-10**12, 10**12)])
    if kind == "numeric":
        return decimal.Decimal(rng.choice([rng.randint(-40, 80) * 25, rng.randint(-5000, 50000)])).scaleb(-2)
    if kind == "float":
        return rng.randint(-80, 800) / 8
    if kind == "text":
        return rng.choice(WORDS)
    if kind == "bool":
        return rng.random() < 0.5
    if kind == "date":
        return datetime.date(2026, 1, 31) + datetime.timedelta(rng.choice([0, 14, 28, rng.randint(-800, 400)]))
    # The fixed instants are close to daylight saving transitions and to the end of a month.
    seconds = rng.choice([1772953200, 1774746000, 1769903999, rng.randint(1700000000, 1800000000)])
    milliseconds = seconds * 1000 + rng.choice([0, 0, 250, rng.randint(-9000000, 9000000)])
    return datetime.datetime.fromtimestamp(0, datetime.timezone.utc) + datetime.timedelta(milliseconds=milliseconds)


def random_row(rng, table, key):
    row = {name: None if rng.random() < 0.15 else random_value(rng, kind) for name, kind in COLUMNS[table].items()}
    return {**row, KEYS[table]: key}


def records(rng):
    """Returns the (key, row) pairs of each topic in order. A row of None is a tombstone."""
    changes = [rng.randint(0, 24) for _ in range(70)]
    return {
        "orders": [(key, random_row(rng, "orders", key)) for key in range(90)],
        "events": [(key, random_row(rng, "events", key)) for key in range(50)],
        "customers": [(key, None if rng.random() < 0.2 else random_row(rng, "customers", key)) for key in changes],
    }


def literal(value):
    if value is None:
        return "NULL"
    if isinstance(value, (str, datetime.date)):
        return "'" + str(value).replace("'", "''") + "'"
    return str(value)


class Scope:
    """The columns that an expression can use, and a list of columns that identifies a row."""

    def __init__(self, **aliases):
        tables = aliases.items()
        self.columns = [(f"{alias}.{name}", kind) for alias, table in tables for name, kind in COLUMNS[table].items()]
        self.key = ", ".join(f"{alias}.{KEYS[table]}" for alias, table in tables)


class Generator:
    def __init__(self, rng):
        self.rng = rng

    def query(self):
        """Returns a query, whether its rows are ordered, and whether it is meant to be able to fail."""
        shapes = [self.scan] * 5 + [self.grouped] * 4 + [self.sorted, self.windowed, self.subquery] * 2
        shapes += [self.using, self.set_operation, self.derived, self.distinct, self.failing, self.durations]
        shapes += [self.guarded, self.recursive]
        shape = self.rng.choice(shapes[:-1] if self.rng.random() < 0.8 else shapes)
        return shape(), shape == self.sorted, shape == self.failing

    def constant(self, kind):
        if kind == "interval":
            texts = ["1 day", "7 days", "1 month", "90 minutes", "1 year 2 months", "-3 hours", "2 days 04:05:06"]
            return f"INTERVAL '{self.rng.choice(texts)}'"
        text = literal(random_value(self.rng, kind))
        if kind in ("date", "timestamptz", "timestamp"):
            return f"{kind.upper()} {text.replace('+00:00', '') if kind == 'timestamp' else text}"
        if kind in ("float", "bigint"):
            return f"CAST({text} AS {'double precision' if kind == 'float' else kind})"
        return f"({text})" if text.startswith("-") else text

    def column(self, kind, scope):
        names = [name for name, found in scope.columns if found == kind]
        return self.rng.choice(names) if names else self.constant(kind)

    def expression(self, kind, scope, depth=2):
        if depth <= 0 or self.rng.random() < 0.2:
            return self.column(kind, scope) if self.rng.random() < 0.8 else self.constant(kind)
        forms = GENERIC_FORMS if self.rng.random() < 0.15 else FORMS[kind]
        return self.fill(self.rng.choice(forms).replace("{T}", "{" + kind + "}"), scope, depth - 1)

    def fill(self, form, scope, depth=1):
        same = self.rng.choice(TYPES if self.rng.random() < 0.3 else COMMON_TYPES)

        def replace(match):
            sign, name = match.groups()
            if sign == "=":
                return self.rng.choice(CHOICES[name])
            if name == "key":
                return scope.key
            ordered = self.rng.choice([kind for kind in COMMON_TYPES if kind != "bool"])
            kind = {"same": same, "ordered": ordered}.get(name, name)
            return self.column(kind, scope) if sign == "@" else self.expression(kind, scope, depth)

        return re.sub(r"\{([=@]?)([a-z]+)\}", replace, form)

    def some(self, make, most=3):
        return ", ".join(make() for _ in range(self.rng.randint(1, most)))

    def output(self, scope):
        if self.rng.random() < 0.12:
            return self.fill(self.rng.choice(APPROXIMATE_FORMS), scope)
        return self.expression(self.rng.choice(TYPES), scope, self.rng.randint(1, 3))

    def grouping_key(self, scope):
        """Returns an expression that uses a column, because a constant would be read as a position."""
        while True:
            key = self.expression(self.rng.choice(COMMON_TYPES), scope, self.rng.randint(0, 1))
            if any(name in key for name, _ in scope.columns):
                return key

    def where(self, scope):
        return f" WHERE {self.expression('bool', scope)}" if self.rng.random() < 0.5 else ""

    def source(self):
        """Returns a FROM clause with an optional WHERE clause, and its scope."""
        left, right, third = self.rng.choices(list(COLUMNS), k=3)
        if self.rng.random() < 0.6:
            return f"{left} a{self.where(Scope(a=left))}", Scope(a=left)
        scope = Scope(a=left, b=right)
        kind = self.rng.choice(["JOIN", "JOIN", "LEFT JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"])
        text = f"{left} a {kind} {right} b ON a.cust = b.cust"
        if self.rng.random() < 0.4:
            text += f" AND {self.expression('bool', scope, 1)}"
        if self.rng.random() < 0.2:
            text += f" {self.rng.choice(['JOIN', 'LEFT JOIN'])} {third} c ON c.{KEYS[third]} = b.cust + 1"
            scope = Scope(a=left, b=right, c=third)
        return text + self.where(scope), scope

    def scan(self):
        source, scope = self.source()
        return f"SELECT {self.some(lambda: self.output(scope))} FROM {source}"

    def failing(self):
        return f"SELECT {self.fill(self.rng.choice(FAILING_FORMS), Scope(a='orders'))} FROM orders a"

    def guarded(self):
        divisor, dividend = self.rng.choice(["a.cust", "a.qty"]), self.expression("int", Scope(a="orders"), 1)
        test = self.rng.choice(["{0} <> 0 AND {1} / {0} > 1", "{0} = 0 OR {1} / {0} > 1"]).format(divisor, dividend)
        return self.rng.choice([f"SELECT a.id FROM orders a WHERE {test}", f"SELECT a.id, {test} FROM orders a"])

    def durations(self):
        def duration():
            return "CASE WHEN a.id % 2 = 0 THEN {} ELSE {} END".format(*self.rng.choices(DURATIONS, k=2))

        rows = f"SELECT a.id, {duration()} AS x, {duration()} AS y, a.qty AS n FROM orders a"
        return self.fill(f"WITH d AS ({rows}) {self.rng.choice(DURATION_QUERIES)}", Scope(a="orders"))

    def direction(self):
        return self.rng.choice(["", "", " DESC", " NULLS FIRST", " DESC NULLS LAST"])

    def sorted(self):
        source, scope = self.source()
        # The result column can have the name of an input column, which an expression in ORDER BY still reads.
        name = self.rng.choice(["v", "v", "cust"])
        keys = ["1", name, self.grouping_key(scope), "a.cust + 1" if "b." in scope.key else "cust + 1"]
        first = self.rng.choice(keys)
        limit = self.rng.choice(["", " LIMIT 5", " LIMIT 10 OFFSET 3", " OFFSET 2 ROWS FETCH FIRST 4 ROWS ONLY"])
        value = self.expression(self.rng.choice(TYPES), scope)
        order = f"{first}{self.direction()}, {scope.key}"
        items = f"{value} AS {name}, " + ", ".join(f"{key} AS k{at}" for at, key in enumerate(scope.key.split(", ")))
        return f"SELECT {items} FROM {source} ORDER BY {order}{limit}"

    def distinct(self):
        source, scope = self.source()
        if self.rng.random() < 0.6:
            return f"SELECT DISTINCT {self.some(lambda: self.grouping_key(scope), 2)} FROM {source}"
        key = self.rng.choice(scope.columns)[0]
        items = f"{key} AS k, {self.output(scope)} AS v"
        return f"SELECT DISTINCT ON ({key}) {items} FROM {source} ORDER BY {key}, {scope.key}"

    def grouped(self):
        source, scope = self.source()
        aggregates = self.some(lambda: self.fill(self.rng.choice(AGGREGATES), scope))
        keys = list(dict.fromkeys(self.grouping_key(scope) for _ in range(self.rng.randint(0, 2))))
        if not keys:
            return f"SELECT {aggregates} FROM {source}"
        listed, positions = ", ".join(keys), ", ".join(str(at + 1) for at in range(len(keys)))
        groups = self.rng.choice([listed] * 4 + [positions] * 3 + [f"ROLLUP ({listed})"])
        having = self.rng.choice(["", "", " HAVING count(*) > 1", " HAVING sum({@int}) {=cmp} 10"])
        return f"SELECT {listed}, {aggregates} FROM {source} GROUP BY {groups}{self.fill(having, scope)}"

    def window_call(self, scope):
        partition = self.rng.choice(["", f"PARTITION BY {self.grouping_key(scope)} "])
        order = f"ORDER BY {self.grouping_key(scope)}{self.direction()}"
        functions, window = self.rng.choice([
            (RANKINGS, partition + order),
            (POSITIONS, f"{partition}{order}, {scope.key}"),
            (FRAMED, f"{partition}{order}, {scope.key} {self.rng.choice(FRAMES)}"),
            (FRAMED[:5], partition),
            (FRAMED[:5], f"{partition}ORDER BY a.cust RANGE BETWEEN 2 PRECEDING AND CURRENT ROW"),
        ])
        return f"{self.fill(self.rng.choice(functions), scope)} OVER ({window.strip()})"

    def windowed(self):
        source, scope = self.source()
        return f"SELECT {scope.key}, {self.some(lambda: self.window_call(scope), 2)} FROM {source}"

    def subquery(self):
        left, right = self.rng.choices(list(COLUMNS), k=2)
        outer, inner = Scope(a=left), Scope(s=right)
        kind, negation = self.rng.choice(["int", "numeric", "text"]), self.rng.choice(CHOICES["not"])
        value, item = self.expression(kind, outer, 1), self.expression(kind, inner, 1)
        rows, comparison = f"FROM {right} s{self.where(inner)}", self.rng.choice(CHOICES["cmp"])
        related = f"FROM {right} s WHERE s.cust = a.cust AND {self.expression('bool', inner, 1)}"
        column = self.column(kind, inner)
        test = self.rng.choice([
            f"{value} {negation}IN (SELECT {item} {rows})",
            f"{value} {negation}IN (SELECT {item} {related})",
            f"{negation}EXISTS (SELECT 1 {related})",
            f"{value} {comparison} (SELECT max({column}) {rows})",
            f"{value} {comparison} (SELECT min({column}) {related})",
            f"(SELECT count(*) {related}) {comparison} 1",
            f"{value} {comparison} {self.rng.choice(['ANY', 'ALL'])} (SELECT {column} {rows})",
        ])
        return self.rng.choice([
            f"SELECT {outer.key} FROM {left} a WHERE {test}",
            f"SELECT {outer.key} FROM {left} a WHERE {test}",
            f"SELECT {outer.key} FROM {left} a WHERE {test} OR {self.expression('bool', outer, 1)}",
            f"SELECT {outer.key}, (SELECT {self.rng.choice(['count(*)', f'max({column})'])} {related}) FROM {left} a",
        ])

    def using(self):
        left, right = self.rng.sample(list(COLUMNS), 2)
        kind = self.rng.choice(["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"])
        items = self.rng.choice(["*", "cust, a.cust, b.cust", f"cust + 1, {self.output(Scope(b=left, a=right))}"])
        return f"SELECT {items} FROM {left} b {kind} {right} a USING (cust)"

    def typed_select(self, kinds):
        source, scope = self.source()
        items = ", ".join(f"{self.expression(kind, scope, 1)} AS c{at}" for at, kind in enumerate(kinds))
        return f"SELECT {items} FROM {source}"

    def combined(self, kinds):
        operator = self.rng.choice(["UNION", "INTERSECT", "EXCEPT"]) + self.rng.choice(["", " ALL"])
        narrower = {"bigint": "int", "numeric": "int", "float": "int", "timestamptz": "date"}
        sides = [kinds, [narrower.get(kind, kind) if self.rng.random() < 0.3 else kind for kind in kinds]]
        self.rng.shuffle(sides)
        return f"{self.typed_select(sides[0])} {operator} {self.typed_select(sides[1])}"

    def set_operation(self):
        return self.combined(self.rng.choices(COMMON_TYPES, k=self.rng.randint(1, 2)))

    def derived(self):
        kinds = self.rng.choices(COMMON_TYPES, k=3)
        inner = self.combined(kinds) if self.rng.random() < 0.3 else self.typed_select(kinds)
        scope = Scope()
        scope.columns = [(f"d.c{at}", kind) for at, kind in enumerate(kinds)]
        items = self.some(lambda: self.output(scope))
        return self.rng.choice([
            f"SELECT {items} FROM ({inner}) d{self.where(scope)}",
            f"WITH d AS ({inner}) SELECT {items} FROM d{self.where(scope)}",
            f"WITH d AS ({inner}) SELECT d.c0, count(*) FROM d JOIN d e ON d.c1 = e.c1 GROUP BY 1",
            f"SELECT c0, n FROM (SELECT c0, rank() OVER (ORDER BY c1, c0) AS n FROM ({inner}) d) r WHERE n <= 3",
        ])

    def recursive(self):
        series = self.rng.choice([
            f"WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < {self.rng.randint(1, 9)})",
            "WITH r(n) AS (VALUES (1), (2), (NULL), (2))",
        ])
        return f"{series} SELECT r.n, count(a.id) FROM r LEFT JOIN orders a ON a.qty = r.n GROUP BY r.n"
