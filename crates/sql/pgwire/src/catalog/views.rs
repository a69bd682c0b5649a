//! The rows of the system tables that describe views and their dependencies.

use super::builder::{SystemTableBuilder, int_datum, text_datum};
use super::objects::{PG_CLASS_OID, PG_REWRITE_OID, Relation, USER_NAME, View, oid_for_name};
use crate::datum::Datum;

impl SystemTableBuilder<'_> {
    /// Adds the rows that only a view has. `table` holds the columns that name it in `information_schema`.
    pub(super) fn add_view(&mut self, relation: &Relation, view: &View, table: &[(&str, Datum)]) {
        let name = text_datum(&relation.name);
        let definition = text_datum(&view.definition);

        if view.is_materialized {
            let row = [
                ("schemaname", text_datum("public")),
                ("matviewname", name),
                ("matviewowner", text_datum(USER_NAME)),
                ("ispopulated", Datum::Bool(true)),
                ("definition", definition.clone()),
            ];
            self.add_row("pg_matviews", &row);
        } else {
            let row = [
                ("schemaname", text_datum("public")),
                ("viewname", name),
                ("viewowner", text_datum(USER_NAME)),
                ("definition", definition.clone()),
            ];
            self.add_row("pg_views", &row);
        }

        // PostgreSQL omits materialized views from this schema, but some tools, such as Grafana, read only this one.
        let row = [table, &[("view_definition", definition)]].concat();
        self.add_row("information_schema.views", &row);

        self.add_rule(relation, view);
    }

    /// Adds the rewrite rule through which, as in PostgreSQL, a view depends on its inputs.
    fn add_rule(&mut self, relation: &Relation, view: &View) {
        let rule_oid = oid_for_name(&format!("{}._RETURN", relation.name));
        let rule = [
            ("oid", int_datum(rule_oid)),
            ("rulename", text_datum("_RETURN")),
            ("ev_class", int_datum(relation.oid())),
            // `1` marks a rule for SELECT.
            ("ev_type", text_datum("1")),
        ];
        self.add_row("pg_rewrite", &rule);

        let dependency = |referenced: &str, kind: &str| {
            [
                ("classid", int_datum(PG_REWRITE_OID)),
                ("objid", int_datum(rule_oid)),
                ("refclassid", int_datum(PG_CLASS_OID)),
                ("refobjid", int_datum(oid_for_name(referenced))),
                ("deptype", text_datum(kind)),
            ]
        };
        // The rule is an internal part (`i`) of its view, and has a normal dependency (`n`) on each input.
        self.add_row("pg_depend", &dependency(&relation.name, "i"));
        for input in &view.inputs {
            self.add_row("pg_depend", &dependency(input, "n"));
        }
    }
}
