//! Kubernetes' dialect of CEL, for CRD rules, admission policies and webhook match conditions.
//!
//! [`Program::compile`] parses an expression and checks that its names are declared. [`Program::run`] evaluates it with
//! a cost budget, so that no rule can stall a request. No crate is used because run-time limits, error positions and
//! Kubernetes' library cannot be added to one from outside.

mod ast;
mod authorizer;
mod check;
mod cost;
mod declared;
mod device;
mod eval;
mod functions;
mod kinds;
mod lex;
mod lists;
mod parse;
mod signatures;
mod strings;
mod time;
mod value;
mod work;

use std::collections::BTreeMap;

pub use authorizer::{Authorizer, Question};
pub use check::{Scope, Type};
pub use cost::Decl;
pub use eval::unescape;
pub use value::{Key, Value};

use ast::Node;

/// Maximum expression length. The parser limits the depth.
const SOURCE_BYTES_MAX: usize = 100_000;

/// A compiled expression.
#[derive(Debug)]
pub struct Program {
    root: Node,
}

/// Evaluates a variable by its name; `None` if it is not defined.
pub type LazyVariables<'a> = &'a dyn Fn(&str) -> Option<Result<Value, String>>;

/// The evaluation environment.
#[derive(Default)]
pub struct Env<'a> {
    pub vars: BTreeMap<String, Value>,
    /// Evaluates `variables.x` on first use.
    pub lazy: Option<LazyVariables<'a>>,
    pub authorizer: Option<&'a dyn Authorizer>,
}

/// The error when one expression exceeds its cost limit.
pub const OVER_LIMIT: &str = "operation cancelled: actual cost limit exceeded";
/// The error when a set of expressions exceeds its budget.
pub const OVER_BUDGET: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

/// Upstream's limit for one run of an expression.
const RUN_COST_MAX: u64 = 1_000_000;

/// The remaining cost budget of a set of evaluations.
pub struct Budget(std::cell::Cell<u64>);

impl Budget {
    /// Upstream's limit for all rules that are tried on one object.
    pub const PER_OBJECT: u64 = 10_000_000;
    /// Upstream's limit for the conditions of one hook or policy.
    pub const OF_CONDITIONS: u64 = 2_500_000;

    pub fn new(cost: u64) -> Self {
        Self(std::cell::Cell::new(cost))
    }

    /// Deducts `cost`. Returns false if the budget is exceeded.
    fn spend(&self, cost: u64) -> bool {
        let left = self.0.get();
        self.0.set(left.saturating_sub(cost));
        left >= cost
    }
}

impl Program {
    /// Compiles `source`, which may use only the variables `names`. Error messages are upstream's.
    pub fn compile(source: &str, names: &[&str]) -> Result<Self, String> {
        let program = Self::read(source)?;
        program.root.check_names(source, &mut names.iter().map(|name| (*name).to_owned()).collect())?;
        Ok(program)
    }

    fn read(source: &str) -> Result<Self, String> {
        if source.len() > SOURCE_BYTES_MAX {
            return Err(format!("expression is longer than {SOURCE_BYTES_MAX} bytes"));
        }
        Ok(Self { root: parse::parse(source)? })
    }

    /// Rejects undefined fields under the variable `root`. `is_known` receives each field's path without `root`.
    pub fn check_fields(&self, source: &str, root: &str, is_known: &dyn Fn(&[&str]) -> bool) -> Result<(), String> {
        let mut found = Vec::new();
        self.root.undefined_fields(root, is_known, &mut found);
        join_errors(source, found)
    }

    /// Rejects invalid regex, duration and timestamp literals, as upstream does for new expressions.
    pub fn check_literals(&self, source: &str) -> Result<(), String> {
        let mut found = Vec::new();
        self.root.check_literals(&mut found);
        join_errors(source, found)
    }

    /// Evaluates the expression. Error messages are upstream's; callers check for [`OVER_LIMIT`] and [`OVER_BUDGET`].
    pub fn run(&self, env: &Env<'_>, budget: &Budget) -> Result<Value, String> {
        let mut run = eval::Run { env, spent: 0, locals: Vec::new() };
        let outcome = run.eval(&self.root);
        if budget.spend(run.spent) { outcome } else { Err(OVER_BUDGET.into()) }
    }

    /// Whether the expression refers to the variable `name`.
    pub fn refers_to(&self, name: &str) -> bool {
        self.root.refers_to(name)
    }
}

/// Joins errors into one message, in source order.
fn join_errors(source: &str, mut found: Vec<(usize, String)>) -> Result<(), String> {
    found.sort_by_key(|(at, _)| *at);
    let errors: Vec<String> =
        found.into_iter().map(|(at, message)| parse::format_error(source, at, &message)).collect();
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}

#[cfg(test)]
mod tests;
