//! Inserts all mutants of a file into its source text, each behind a run-time switch.
//!
//! Text is only added, never removed: `a < b` becomes `(if crate::mutated(7) { a <= b } else { a < b })`.
//! Constant expressions cannot call the switch, so they stay unchanged.

use std::collections::BTreeMap;
use std::ops::Range;

use proc_macro2::LineColumn;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Arm, Block, Expr, ExprBinary, ExprRepeat, ExprStruct, ExprUnary, ReturnType, Signature};

use crate::Failure;
use crate::mutant::{Genre, Mutant, Position};

/// A source file with its mutants inserted.
pub(crate) struct Woven {
    pub(crate) text: String,
    /// The number of each mutant, and its byte range in `text` including the original code that it wraps.
    pub(crate) ranges: Vec<(Range<usize>, u32)>,
}

/// Inserts those of the numbered `mutants` into `source` that can be switched at run time.
pub(crate) fn weave(source: &str, mutants: &[(u32, &Mutant)]) -> Result<Woven, Failure> {
    let mut pending = BTreeMap::<(Genre, Position), Vec<(u32, &str)>>::new();
    for (number, mutant) in mutants {
        let position = (mutant.genre, mutant.span.start);
        pending.entry(position).or_default().push((*number, &mutant.replacement));
    }
    let mut weaver = Weaver { source, pending, constant: 0, insertions: Vec::new() };
    weaver.visit_file(&syn::parse_file(source)?);
    Ok(weaver.finish())
}

/// The text that one mutant adds before and after a range of the source.
struct Insertion {
    around: Range<usize>,
    before: String,
    after: &'static str,
    number: u32,
}

struct Weaver<'a> {
    source: &'a str,
    pending: BTreeMap<(Genre, Position), Vec<(u32, &'a str)>>,
    /// The nesting depth of constant contexts at the current node.
    constant: usize,
    /// If two insertions wrap the same range, the outer one comes first.
    insertions: Vec<Insertion>,
}

impl Weaver<'_> {
    fn take(&mut self, genre: Genre, start: LineColumn) -> Vec<(u32, String)> {
        if self.constant > 0 {
            return Vec::new();
        }
        let position = Position { line: start.line, column: start.column + 1 };
        let found = self.pending.remove(&(genre, position)).unwrap_or_default();
        found.into_iter().map(|(number, text)| (number, text.to_owned())).collect()
    }

    fn text(&self, of: &impl Spanned) -> String {
        self.source[of.span().byte_range()].to_owned()
    }

    fn insert(&mut self, around: Range<usize>, number: u32, before: String, after: &'static str) {
        self.insertions.push(Insertion { around, before, after, number });
    }

    /// Wraps the expression at `around`, so that `instead` replaces it while mutant `number` is active.
    fn alternative(&mut self, around: Range<usize>, number: u32, instead: &str) {
        self.insert(around, number, format!("(if crate::mutated({number}) {{ {instead} }} else {{ "), " })");
    }

    fn function(&mut self, signature: &Signature, block: &Block, visit: impl FnOnce(&mut Self)) {
        self.constant += usize::from(signature.constness.is_some());
        // An `impl Trait` result has a single concrete type, which an inserted `return` would contradict.
        let one_type =
            matches!(&signature.output, ReturnType::Type(_, result) if self.text(result).contains("impl "));
        if let Some(first) = block.stmts.first().filter(|_| !one_type) {
            for (number, value) in self.take(Genre::FnValue, first.span().start()) {
                let start = first.span().byte_range().start;
                let before = format!("if crate::mutated({number}) {{ return {value}; }} ");
                self.insert(start..start, number, before, "");
            }
        }
        visit(self);
        self.constant -= usize::from(signature.constness.is_some());
    }

    fn constant(&mut self, visit: impl FnOnce(&mut Self)) {
        self.constant += 1;
        visit(self);
        self.constant -= 1;
    }

    fn finish(self) -> Woven {
        // At any offset, insertions close before others open. Of two that wrap the same range, the outer one
        // opens first and closes last.
        let mut events = Vec::new();
        for (order, insertion) in (1_i64..).zip(&self.insertions) {
            events.push(((insertion.around.start, order), insertion));
            if !insertion.around.is_empty() {
                events.push(((insertion.around.end, -order), insertion));
            }
        }
        events.sort_by_key(|(position, _)| *position);
        let (mut text, mut done, mut begun, mut ranges) = (String::new(), 0, BTreeMap::new(), Vec::new());
        for ((at, order), insertion) in events {
            text.push_str(&self.source[done..at]);
            done = at;
            if order > 0 {
                begun.insert(insertion.number, text.len());
            }
            text.push_str(if order > 0 { &insertion.before } else { insertion.after });
            if order < 0 || insertion.around.is_empty() {
                ranges.extend(
                    begun.remove(&insertion.number).map(|start| (start..text.len(), insertion.number)),
                );
            }
        }
        text.push_str(&self.source[done..]);
        Woven { text, ranges }
    }
}

/// Whether `expression` is a `let` or a chain that contains one. Those cannot be put in parentheses.
fn binds(expression: &Expr) -> bool {
    match expression {
        Expr::Let(_) => true,
        Expr::Binary(both) => binds(&both.left) || binds(&both.right),
        _ => false,
    }
}

impl<'ast> Visit<'ast> for Weaver<'_> {
    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        self.function(&item.sig, &item.block, |this| visit::visit_item_fn(this, item));
    }

    fn visit_impl_item_fn(&mut self, item: &'ast syn::ImplItemFn) {
        self.function(&item.sig, &item.block, |this| visit::visit_impl_item_fn(this, item));
    }

    fn visit_trait_item_fn(&mut self, item: &'ast syn::TraitItemFn) {
        let Some(block) = &item.default else { return };
        self.function(&item.sig, block, |this| visit::visit_trait_item_fn(this, item));
    }

    fn visit_item_const(&mut self, item: &'ast syn::ItemConst) {
        self.constant(|this| visit::visit_item_const(this, item));
    }

    fn visit_item_static(&mut self, item: &'ast syn::ItemStatic) {
        self.constant(|this| visit::visit_item_static(this, item));
    }

    fn visit_impl_item_const(&mut self, item: &'ast syn::ImplItemConst) {
        self.constant(|this| visit::visit_impl_item_const(this, item));
    }

    fn visit_expr_const(&mut self, item: &'ast syn::ExprConst) {
        self.constant(|this| visit::visit_expr_const(this, item));
    }

    fn visit_variant(&mut self, item: &'ast syn::Variant) {
        self.constant(|this| visit::visit_variant(this, item));
    }

    fn visit_type(&mut self, item: &'ast syn::Type) {
        self.constant(|this| visit::visit_type(this, item));
    }

    fn visit_pat(&mut self, item: &'ast syn::Pat) {
        self.constant(|this| visit::visit_pat(this, item));
    }

    fn visit_expr_repeat(&mut self, item: &'ast ExprRepeat) {
        self.visit_expr(&item.expr);
    }

    fn visit_expr_binary(&mut self, both: &'ast ExprBinary) {
        if !binds(&both.left) && !binds(&both.right) {
            let (left, right) = (self.text(&both.left), self.text(&both.right));
            for (number, operator) in self.take(Genre::BinaryOperator, both.op.span().start()) {
                self.alternative(both.span().byte_range(), number, &format!("{left} {operator} {right}"));
            }
        }
        visit::visit_expr_binary(self, both);
    }

    fn visit_expr_unary(&mut self, one: &'ast ExprUnary) {
        for (number, _) in self.take(Genre::UnaryOperator, one.op.span().start()) {
            let operand = self.text(&one.expr);
            self.alternative(one.span().byte_range(), number, &operand);
        }
        visit::visit_expr_unary(self, one);
    }

    fn visit_expr_struct(&mut self, made: &'ast ExprStruct) {
        let whole = made.span().byte_range();
        for pair in made.fields.pairs() {
            for (number, _) in self.take(Genre::StructField, pair.value().span().start()) {
                let field = pair.span().byte_range();
                let others =
                    [&self.source[whole.start..field.start], &self.source[field.end..whole.end]].concat();
                self.alternative(whole.clone(), number, &others);
            }
        }
        visit::visit_expr_struct(self, made);
    }

    fn visit_expr_match(&mut self, whole: &'ast syn::ExprMatch) {
        // Without a wildcard arm, disabling an unguarded arm would make the match non-exhaustive.
        let is_wildcard = |arm: &Arm| arm.guard.is_none() && matches!(arm.pat, syn::Pat::Wild(_));
        if !whole.arms.iter().any(is_wildcard) {
            for arm in whole.arms.iter().filter(|arm| arm.guard.is_none()) {
                self.take(Genre::MatchArm, arm.span().start());
            }
        }
        visit::visit_expr_match(self, whole);
    }

    fn visit_arm(&mut self, arm: &'ast Arm) {
        for (number, _) in self.take(Genre::MatchArm, arm.span().start()) {
            if let Some((_, guard)) = &arm.guard {
                if !binds(guard) {
                    let before = format!("!crate::mutated({number}) && (");
                    self.insert(guard.span().byte_range(), number, before, ")");
                }
            } else {
                let end = arm.pat.span().byte_range().end;
                self.insert(end..end, number, format!(" if !crate::mutated({number})"), "");
            }
        }
        if let Some((_, guard)) = &arm.guard {
            for (number, value) in self.take(Genre::MatchArmGuard, guard.span().start()) {
                self.alternative(guard.span().byte_range(), number, &value);
            }
        }
        visit::visit_arm(self, arm);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

    use super::*;
    use crate::mutant::Span;

    fn mutant(genre: Genre, line: usize, column: usize, replacement: &str) -> Mutant {
        let (name, file, replacement) = (String::new(), String::new(), replacement.to_owned());
        Mutant { name, file, genre, replacement, span: Span { start: Position { line, column } } }
    }

    fn woven(source: &str, mutants: &[Mutant]) -> String {
        let numbered: Vec<_> = (1..).zip(mutants).collect();
        let Woven { text, ranges } = weave(source, &numbered).unwrap();
        for (range, number) in ranges {
            assert!(text[range].contains(&format!("crate::mutated({number})")));
        }
        text
    }

    #[test]
    fn each_genre_is_inserted_beside_the_original_code() {
        use Genre::{BinaryOperator, FnValue, MatchArm, MatchArmGuard, StructField, UnaryOperator};
        for (source, genre, column, replacement, expected) in [
            (
                "fn f() -> u8 { g() }",
                FnValue,
                16,
                "1",
                "fn f() -> u8 { if crate::mutated(1) { return 1; } g() }",
            ),
            (
                "fn f() { a < b }",
                BinaryOperator,
                12,
                "==",
                "fn f() { (if crate::mutated(1) { a == b } else { a < b }) }",
            ),
            ("fn f() { !a }", UnaryOperator, 10, "", "fn f() { (if crate::mutated(1) { a } else { !a }) }"),
            (
                "fn f() { S { a, ..b } }",
                StructField,
                14,
                "",
                "fn f() { (if crate::mutated(1) { S {  ..b } } else { S { a, ..b } }) }",
            ),
            (
                "fn f() { match a { 1 => b, _ => c } }",
                MatchArm,
                20,
                "",
                "fn f() { match a { 1 if !crate::mutated(1) => b, _ => c } }",
            ),
            (
                "fn f() { match a { 1 if d => b, _ => c } }",
                MatchArm,
                20,
                "",
                "fn f() { match a { 1 if !crate::mutated(1) && (d) => b, _ => c } }",
            ),
            (
                "fn f() { match a { 1 if d => b, _ => c } }",
                MatchArmGuard,
                25,
                "true",
                "fn f() { match a { 1 if (if crate::mutated(1) { true } else { d }) => b, _ => c } }",
            ),
        ] {
            assert_eq!(woven(source, &[mutant(genre, 1, column, replacement)]), expected);
        }
    }

    #[test]
    fn outer_mutant_uses_the_unmutated_inner_expression() {
        let both = [12, 16].map(|column| mutant(Genre::BinaryOperator, 1, column, "-"));
        let expected = "fn f() { (if crate::mutated(2) { a + b - c } else { \
                        (if crate::mutated(1) { a - b } else { a + b }) + c }) }";
        assert_eq!(woven("fn f() { a + b + c }", &both), expected);
    }

    #[test]
    fn arms_needed_for_exhaustiveness_are_not_mutated() {
        let source = "fn f() { match a { _ if b => c, None => d, Some(_) => e } }";
        let arms = [20, 33, 44].map(|column| mutant(Genre::MatchArm, 1, column, ""));
        let expected = source.replace("if b", "if !crate::mutated(1) && (b)");
        assert_eq!(woven(source, &arms), expected);
    }

    #[test]
    fn constant_expressions_are_not_mutated() {
        let source = "const A: u8 = 1 + 2; const fn f() -> u8 { 1 + 2 } static B: [u8; 1 + 2] = [0; 1 + 2];";
        let all: Vec<_> =
            (1..source.len()).map(|column| mutant(Genre::BinaryOperator, 1, column, "-")).collect();
        assert_eq!(woven(source, &all), source);
    }
}
