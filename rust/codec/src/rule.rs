//! The JSON form of conflict rules, as used in requests, settings and responses.
//!
//! A rule is either a policy's name or an object. In the object, either `rule` (`priority` or `timestamp`) or `prefer` decides
//! who wins, and `loser` decides what happens to the other task.
//!
//! The error messages here can become the stored rejection of an invalid settings document, so their wording must not change.

use serde::{Deserialize, Serialize};

use crate::command::{ConflictPolicy, ConflictRule, Loser, Prefer};

/// A wrapper that converts a [`ConflictRule`] to and from JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Form", into = "Form")]
pub struct Rule(pub ConflictRule);

#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged)]
enum Form {
    Name(PolicyName),
    Parts(Parts),
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Parts {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rule: Option<PolicyName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    prefer: Option<PreferName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    loser: Option<LoserName>,
}

/// The policies that can be given by name. The discriminants match those of [`ConflictPolicy`].
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum PolicyName {
    Wait = ConflictPolicy::Wait as isize,
    Priority = ConflictPolicy::Priority as isize,
    Timestamp = ConflictPolicy::Timestamp as isize,
    Reject = ConflictPolicy::Reject as isize,
    RollbackRetry = ConflictPolicy::RollbackRetry as isize,
    Negotiate = ConflictPolicy::Negotiate as isize,
}

impl PolicyName {
    fn of(policy: ConflictPolicy) -> Option<Self> {
        Some(match policy {
            ConflictPolicy::Wait => Self::Wait,
            ConflictPolicy::Priority => Self::Priority,
            ConflictPolicy::Timestamp => Self::Timestamp,
            ConflictPolicy::Reject => Self::Reject,
            ConflictPolicy::RollbackRetry => Self::RollbackRetry,
            ConflictPolicy::Negotiate => Self::Negotiate,
            ConflictPolicy::Custom => return None,
        })
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum PreferName {
    Oldest = Prefer::Oldest as isize,
    Newest = Prefer::Newest as isize,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum LoserName {
    Wait = Loser::Wait as isize,
    Cancel = Loser::Cancel as isize,
    Rollback = Loser::Rollback as isize,
}

impl TryFrom<Form> for Rule {
    type Error = String;

    fn try_from(form: Form) -> Result<Self, String> {
        let parts = match form {
            Form::Name(name) => return Ok(Self(ConflictRule { policy: name as i32, ..ConflictRule::default() })),
            Form::Parts(parts) => parts,
        };
        let policy = match (parts.rule, parts.prefer) {
            (Some(_), Some(_)) => return Err("`rule` and `prefer` both say who wins: leave one out".into()),
            (Some(rule @ (PolicyName::Priority | PolicyName::Timestamp)), None) => rule as i32,
            (Some(rule), None) if parts.loser.is_none() => rule as i32,
            (Some(_), None) => return Err("`loser` goes with `prefer`, or with the rule priority or timestamp".into()),
            (None, Some(_)) => ConflictPolicy::Custom as i32,
            (None, None) => return Err("`rule` or `prefer` must say who wins".into()),
        };
        let (prefer, loser) = (parts.prefer.map_or(0, |prefer| prefer as i32), parts.loser.map_or(0, |loser| loser as i32));
        Ok(Self(ConflictRule { policy, prefer, loser }))
    }
}

impl From<Rule> for Form {
    fn from(Rule(rule): Rule) -> Self {
        let loser = match rule.loser() {
            Loser::Wait => LoserName::Wait,
            Loser::Cancel => LoserName::Cancel,
            Loser::Rollback => LoserName::Rollback,
        };
        match PolicyName::of(rule.policy()) {
            Some(name) if rule.loser() == Loser::Wait => Form::Name(name),
            Some(name) => Form::Parts(Parts { rule: Some(name), prefer: None, loser: Some(loser) }),
            None => {
                let prefer = if rule.prefer() == Prefer::Newest { PreferName::Newest } else { PreferName::Oldest };
                Form::Parts(Parts { rule: None, prefer: Some(prefer), loser: Some(loser) })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_round_trip_through_json() {
        for json in [
            r#""wait""#,
            r#""rollback_retry""#,
            r#"{"prefer":"newest","loser":"cancel"}"#,
            r#"{"prefer":"oldest","loser":"wait"}"#,
            r#"{"rule":"priority","loser":"rollback"}"#,
        ] {
            let rule: Rule = serde_json::from_str(json).expect(json);
            assert_eq!(serde_json::to_string(&rule).expect("text"), json);
        }
    }

    #[test]
    fn ambiguous_or_incomplete_rules_are_rejected() {
        let both = r#"{"rule":"priority","prefer":"newest"}"#;
        for json in [r#""custom""#, r#""first""#, "{}", r#"{"loser":"wait"}"#, both, r#"{"rule":"reject","loser":"cancel"}"#] {
            assert!(serde_json::from_str::<Rule>(json).is_err(), "{json}");
        }
    }
}
