//! SQL92 expressions over the properties of a message.
//!
//! Grammar and meaning are those of RocketMQ's `SelectorParser.jj` and the classes of
//! `org.apache.rocketmq.filter.expression`, which `tests/data/filter` compares with: a missing property is null; a text that is
//! compared with a number has to be one of the number's kind, or nothing matches; an expression that comes to null or
//! cannot be worked out matches nothing.
//!
//! Unlike there, something behind the end of an expression is an error (Java leaves it out), but for a remark behind `--`,
//! as are expressions longer than [`LENGTH_MAX`] or nested deeper than [`error::DEPTH_MAX`].

mod error;
mod needles;
mod parse;
mod properties;
mod token;
mod value;

pub(crate) use error::LENGTH_MAX;
pub use error::SqlError;
use parse::{Expression, Node, Order};
use properties::Properties;
use value::{Mismatch, Value};

use crate::message::PropertiesRef;

/// An expression, ready to be asked.
#[derive(Debug)]
pub struct Sql(Expression);

impl Sql {
    /// Reads an expression.
    pub fn compile(text: &str) -> Result<Self, SqlError> {
        if text.len() > LENGTH_MAX {
            return Err(SqlError::Length(text.len()));
        }
        parse::parse(text).map(Self)
    }

    /// Returns whether the expression is true of a message with these properties. Takes time in proportion to the length
    /// of both.
    pub fn matches(&self, properties: PropertiesRef<'_>) -> bool {
        let message =
            Message { expression: &self.0, properties: Properties::read(&self.0.names, properties) };
        truth(&self.0.root, &message) == Ok(Some(true))
    }
}

/// One evaluation.
struct Message<'a> {
    expression: &'a Expression,
    properties: Properties<'a>,
}

/// Works out a condition; `None` is null.
fn truth(node: &Node, message: &Message<'_>) -> Result<Option<bool>, Mismatch> {
    let value = |node| value(node, message);
    Ok(match node {
        Node::And(parts) => joined(parts, message, false)?,
        Node::Or(parts) => joined(parts, message, true)?,
        Node::Not(part) => truth(part, message)?.map(|is| !is),
        Node::Equal(left, right) => match (value(left)?, value(right)?) {
            (Value::Null, Value::Null) => Some(true),
            (Value::Null, _) => None,
            (_, Value::Null) => Some(false),
            (Value::Text(left), Value::Text(right)) => Some(left == right),
            (left, right) => Some(left.compare(right)?.is_some_and(std::cmp::Ordering::is_eq)),
        },
        Node::Order(left, order, right) => has_order(value(left)?, *order, right, message)?,
        // Two conditions with AND between them: see `joined`.
        Node::Between { value: between, low, high } => {
            let between = value(between)?;
            match has_order(between, Order::GreaterOrEqual, low, message)? {
                Some(false) => Some(false),
                low => match has_order(between, Order::LessOrEqual, high, message)? {
                    Some(false) => Some(false),
                    high => low.and(high),
                },
            }
        }
        Node::In(property, texts) => match message.properties.value(*property) {
            Value::Text(text) => Some(texts.binary_search_by(|known| known.as_ref().cmp(text.text)).is_ok()),
            _ => None,
        },
        // Nothing is found in null, which it is not found in either: both are false.
        Node::Search { within, wanted, text, found } => match (text.is_empty(), value(within)) {
            (true, _) => Some(false),
            (false, within) => match within? {
                Value::Text(within) => Some(wanted.is_in(text, within.text) == *found),
                _ => Some(false),
            },
        },
        Node::Contains { property, needle, found } => {
            let needles = &message.expression.needles[property];
            Some(message.properties.contains(*property, needles, *needle) == Some(*found))
        }
        // As a condition, a property that is there is false.
        Node::Property(number) => match message.properties.value(*number) {
            Value::Null => None,
            _ => Some(false),
        },
        Node::Constant(constant) => match constant.value() {
            Value::Bool(is) => Some(is),
            _ => None,
        },
        Node::Negative(_) => None,
    })
}

fn has_order(
    left: Value<'_>,
    order: Order,
    right: &Node,
    message: &Message<'_>,
) -> Result<Option<bool>, Mismatch> {
    if left == Value::Null {
        return Ok(None);
    }
    let (left, right) = match (left, value(right, message)?) {
        (_, Value::Null) => return Ok(None),
        (Value::Text(left), Value::Text(right)) => {
            (Value::Double(left.double()?), Value::Double(right.double()?))
        }
        other => other,
    };
    // Java takes what cannot be compared for less.
    Ok(Some(order.holds(left.compare(right)?.unwrap_or(std::cmp::Ordering::Less))))
}

/// Works out conditions up to the first that decides about all of them: one that is `decisive`.
fn joined(parts: &[Node], message: &Message<'_>, decisive: bool) -> Result<Option<bool>, Mismatch> {
    let mut joined = Some(!decisive);
    for part in parts {
        match truth(part, message)? {
            Some(is) if is == decisive => return Ok(Some(decisive)),
            Some(_) => {}
            None => joined = None,
        }
    }
    Ok(joined)
}

fn value<'a>(node: &'a Node, message: &'a Message<'_>) -> Result<Value<'a>, Mismatch> {
    Ok(match node {
        Node::Property(number) => message.properties.value(*number),
        Node::Constant(constant) => constant.value(),
        Node::Negative(of) => value(of, message)?.negative(),
        condition => truth(condition, message)?.map_or(Value::Null, Value::Bool),
    })
}

#[cfg(test)]
mod tests {
    use super::error::DEPTH_MAX;
    use super::*;

    fn matches(expression: &str, properties: &[(&str, &str)]) -> bool {
        let text: String =
            properties.iter().map(|(name, value)| format!("{name}\u{1}{value}\u{2}")).collect();
        Sql::compile(expression)
            .unwrap_or_else(|error| panic!("{expression}: {error}"))
            .matches(PropertiesRef(&text))
    }

    #[test]
    fn conditions_have_three_values() {
        let set = [("a", "1"), ("t", "text")];
        for (expression, expected) in [
            ("a = 1", true),
            ("a = 1 AND missing = 1", false),
            ("a = 1 OR missing = 1", true),
            ("missing = 1 OR a = 1", true),
            ("NOT (missing = 1)", false),
            ("missing IS NULL", true),
            ("missing IS NOT NULL", false),
            ("a IS NOT NULL", true),
            ("missing <> 1", false),
            ("t IN ('text', 'other')", true),
            ("t NOT IN ('text', 'other')", false),
            ("missing NOT IN ('text')", false),
            ("missing NOT CONTAINS 'x'", false),
            ("t CONTAINS 'ex' AND t STARTSWITH 'te' AND t ENDSWITH 'xt'", true),
            ("t NOT CONTAINS 'y'", true),
            ("a BETWEEN 0 AND 1", true),
            ("a NOT BETWEEN 0 AND 1", false),
            ("TRUE", true),
            ("NULL", false),
            ("NOT t", true),
            ("t", false),
            ("a = -(-1)", true),
            ("a = --1", true),
            ("a = 1 -- it's one", true),
            ("a = -- one\n1", true),
        ] {
            assert_eq!(matches(expression, &set), expected, "{expression}");
        }
    }

    #[test]
    fn a_text_has_to_be_a_number_of_the_kind_that_it_is_compared_with() {
        let set = [("d", "-3.0"), ("n", "3000000000"), ("b", "TRUE"), ("t", "text")];
        for (expression, expected) in [
            // -3.0 is no integer, which ends the whole expression.
            ("d < 0 OR d > 2", false),
            ("d < 0.5 OR d > 2.0", true),
            ("n > 1", false),
            ("n > 1.5", true),
            ("n = 3000000000", true),
            ("b = TRUE", true),
            ("TRUE = b", false),
            ("t > 1", false),
            ("NOT (t > 1)", false),
            ("n > d", true),
            ("t > d", false),
        ] {
            assert_eq!(matches(expression, &set), expected, "{expression}");
        }
    }

    #[test]
    fn long_properties_compare_as_short_ones_do() {
        let [one, two, large] = ["1", "2", "3000000000"].map(|digits| "0".repeat(100) + digits);
        let set = [("a", &*one), ("b", &*one), ("c", &*two), ("n", &*large)];
        let constant = format!("a = '{one}' AND c <> '{one}'");
        for expression in [
            "a = b AND a <> c",
            "a = 1 AND a < 1.5 AND a < c",
            "n = 3000000000",
            &constant,
            "a CONTAINS '01' AND a NOT CONTAINS '2' AND c CONTAINS '2'",
        ] {
            assert!(matches(expression, &set), "{expression}");
        }
        assert!(!matches("n > 1 OR TRUE", &set));
    }

    #[test]
    fn what_is_wrong_is_told() {
        for (expression, error) in [
            ("", "at character 1: a value or a property is missing"),
            ("a = ", "at character 5: a value or a property is missing"),
            ("a = 1 b", "at character 7: expected AND, OR or the end of the expression, found b"),
            ("a != 1", "at character 3: unexpected character !; use <> for not equal"),
            ("a = 'open", "at character 5: unterminated string; escape ' as ''"),
            ("a > 'x'", "at character 3: ordering comparisons require a number or a property"),
            ("a = NULL", "at character 3: cannot compare with NULL; use IS NULL or IS NOT NULL"),
            ("1", "at character 1: expected a boolean expression"),
            (
                "a BETWEEN 2 AND 1",
                "at character 3: the lower bound of BETWEEN is greater than the upper bound",
            ),
            ("1 IN ('a')", "at character 3: the left operand of IN must be a property"),
            ("a IN (1)", "at character 7: expected a string in single quotes, found 1"),
            ("a = 9223372036854775808", "at character 5: the number is out of range"),
            ("a = 0.0", "at character 5: the number is out of range"),
            ("a = 007", "at character 5: an integer must not have a leading 0"),
            ("(a = 1", "at character 7: ) is missing"),
            ("/* a", "at character 1: unterminated comment"),
            ("ä = 1", "at character 1: unexpected character ä"),
        ] {
            assert_eq!(Sql::compile(expression).unwrap_err().to_string(), error, "{expression}");
        }
        let long = "a".repeat(LENGTH_MAX + 1);
        assert_eq!(Sql::compile(&long).unwrap_err(), SqlError::Length(LENGTH_MAX + 1));
    }

    #[test]
    fn depth_is_bounded_and_length_is_not_depth() {
        for nested in ["(", "NOT ", "- "] {
            let text = nested.repeat(DEPTH_MAX + 1) + "a";
            let error = Sql::compile(&text).unwrap_err().to_string();
            assert!(error.contains("nested deeper than 200"), "{error}");
        }
        let chain = "a".to_owned() + &" IS NULL".repeat(DEPTH_MAX + 1);
        assert!(Sql::compile(&chain).unwrap_err().to_string().contains("nested deeper"));
        let wide = vec!["a = 1"; 5000].join(" OR ");
        assert!(matches(&wide, &[("a", "1")]));
    }

    /// Each BETWEEN was two conditions with all that was nested in its value: some 500 bytes took all of the memory.
    #[test]
    fn nested_betweens_grow_no_faster_than_their_text() {
        let mut text = "a BETWEEN 1 AND 2".to_owned();
        for _ in 0..60 {
            text = format!("-({text}) BETWEEN 1 AND 2");
        }
        assert!(!matches(&text, &[("a", "1")]));
    }

    #[test]
    fn the_last_of_several_values_counts() {
        assert!(matches("a = 2", &[("a", "1"), ("a", "2")]));
    }
}
