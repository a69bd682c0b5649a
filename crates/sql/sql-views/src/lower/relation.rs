//! The result of lowering an operator, and the functions that add operators on top of it.

use super::Lowering;
use crate::plan::{ColumnType, Node, Operator, Scalar, Step, column_types};
use datafusion::arrow::datatypes::DataType;

/// Rows that the plan computes, and what is known about them.
#[derive(Debug)]
pub(super) struct Relation {
    pub(super) place: Place,
    pub(super) types: Vec<DataType>,
    /// Whether no row is ever removed.
    pub(super) is_append_only: bool,
    /// Columns in which no two rows are equal. If the list is empty, there is at most one row.
    pub(super) key: Option<Vec<usize>>,
}

/// Where rows are computed.
#[derive(Debug)]
pub(super) enum Place {
    /// By these inputs, in the tasks that read the partitions of their streams.
    Streams(Vec<usize>),
    /// By this node, in the view's stateful task.
    Node(usize),
}

impl Relation {
    pub(super) fn new(place: Place, types: Vec<DataType>) -> Relation {
        Relation {
            place,
            types,
            is_append_only: false,
            key: None,
        }
    }

    pub(super) fn append_only_if(self, is_append_only: bool) -> Relation {
        Relation {
            is_append_only,
            ..self
        }
    }

    pub(super) fn with_key(self, key: Option<Vec<usize>>) -> Relation {
        Relation { key, ..self }
    }

    pub(super) fn width(&self) -> usize {
        self.types.len()
    }
}

/// The columns of a projection that is being put together.
#[derive(Default)]
pub(super) struct Columns(pub(super) Vec<(Scalar, DataType)>);

impl Columns {
    /// Starts with all columns of `relation`.
    pub(super) fn of(relation: &Relation) -> Columns {
        let types = relation.types.iter().cloned();

        Columns((0..).map(Scalar::column).zip(types).collect())
    }

    /// Returns the position of the column that computes `scalar`, which is added if there is none.
    pub(super) fn add(&mut self, scalar: Scalar, ty: DataType) -> usize {
        let column = (scalar, ty);

        if let Some(position) = self.0.iter().position(|known| *known == column) {
            return position;
        }
        self.0.push(column);
        self.0.len() - 1
    }
}

impl Lowering<'_> {
    pub(super) fn add_node(
        &mut self,
        operator: Operator,
        children: Vec<Relation>,
        types: Vec<DataType>,
    ) -> Relation {
        let children = children
            .into_iter()
            .map(|child| self.node_of(child))
            .collect();

        self.nodes.push(Node {
            operator,
            children,
            types: column_types(&types),
        });
        Relation::new(Place::Node(self.nodes.len() - 1), types)
    }

    /// Returns the node that yields `relation`. Rows of streams are first moved to the stateful task.
    fn node_of(&mut self, relation: Relation) -> usize {
        match relation.place {
            Place::Node(node) => node,
            Place::Streams(inputs) => {
                self.add_node(Operator::Streams { inputs }, Vec::new(), relation.types);
                self.nodes.len() - 1
            }
        }
    }

    /// Adds a step whose result has `types`. The caller must correct the key if the step changes it.
    pub(super) fn add_step(
        &mut self,
        input: Relation,
        step: Step,
        types: Vec<DataType>,
    ) -> Relation {
        if let Place::Streams(inputs) = &input.place {
            for index in inputs {
                self.inputs[*index].steps.push(step.clone());
            }
            return Relation { types, ..input };
        }

        let is_append_only = input.is_append_only;
        let key = input.key.clone();
        self.add_node(Operator::Step(step), vec![input], types)
            .append_only_if(is_append_only)
            .with_key(key)
    }

    pub(super) fn keep_if(&mut self, input: Relation, condition: Scalar) -> Relation {
        let types = input.types.clone();

        self.add_step(input, Step::Filter(condition), types)
    }

    /// Computes `columns` from `input`. The result keeps the key if they include all of its columns unchanged.
    pub(super) fn project(
        &mut self,
        input: Relation,
        columns: Vec<(Scalar, DataType)>,
    ) -> Relation {
        if columns == Columns::of(&input).0 {
            return input;
        }

        let new_position = |old: &usize| {
            columns
                .iter()
                .position(|(scalar, _)| scalar.as_column() == Some(*old))
        };
        let key = input
            .key
            .as_ref()
            .and_then(|key| key.iter().map(new_position).collect());

        let types = columns.iter().map(|(_, ty)| ty.clone()).collect();
        let columns = columns
            .into_iter()
            .map(|(scalar, ty)| (scalar, ColumnType(ty)));
        self.add_step(input, Step::Project(columns.collect()), types)
            .with_key(key)
    }

    /// Keeps the columns at `positions`, in that order.
    pub(super) fn select(
        &mut self,
        input: Relation,
        positions: impl IntoIterator<Item = usize>,
    ) -> Relation {
        let column = |position: usize| (Scalar::column(position), input.types[position].clone());
        let columns = positions.into_iter().map(column).collect();

        self.project(input, columns)
    }

    /// Gives the first columns these `types`, which must be other representations of their own. Keeps the others.
    pub(super) fn cast_columns(&mut self, input: Relation, types: &[DataType]) -> Relation {
        let mut columns = Columns::of(&input).0;
        for ((_, own), ty) in columns.iter_mut().zip(types) {
            own.clone_from(ty);
        }

        self.project(input, columns)
    }
}
