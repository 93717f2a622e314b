//! The rule `split`, and the states of a sound cluster that resemble one.

use super::{Answers, Critical, Moment, NOW_MS, pb, survey};

/// Changes the answers of three idle voters in the survey with the given number.
type Change = fn(&mut [Answers], u64);

fn split(change: Change) -> Option<String> {
    let surveys = [0_u64, 1, 2].map(|round| {
        let mut all = [1, 2, 3].map(Answers::healthy);
        for answers in &mut all {
            answers.members = (1..=3).map(|id| pb::Member { id, ..Default::default() }).collect();
            answers.status.raft_term = 5;
            advance(answers, 0, 0);
        }
        change(&mut all, round);
        survey(NOW_MS + 2000 * round.cast_signed(), &all)
    });
    let findings = Moment::last_of(&surveys).health().findings;
    let found = findings.into_iter().find(|finding| finding.rule == "split")?;
    assert_eq!(found.severity, Critical);
    Some(found.text)
}

fn advance(Answers { status, .. }: &mut Answers, entries: u64, revisions: u64) {
    (status.raft_index, status.raft_applied_index) = (9000 + entries, 9000 + entries);
    status.header.as_mut().unwrap().revision = 1500 + revisions.cast_signed();
}

fn history(answers: &mut Answers, part: &str, value: u32) {
    answers.add(&format!(r#"quorate_cluster_info{{part="{part}",value="{value}"}}"#), 1);
}

#[test]
fn keys_are_not_read_from_the_other_side() {
    let mut all = [1, 2, 3].map(Answers::healthy);
    all[2].status.leader = 0;
    let endpoints = |all: &[Answers], given| {
        let mut survey = std::rc::Rc::into_inner(survey(NOW_MS, all)).unwrap();
        survey.given = vec![("given".to_owned(), given)];
        survey.key_endpoints().ok().map(|endpoints| endpoints.len())
    };
    let other_side = || Err(super::Problem(crate::inspect::sides::ON_OTHER_SIDE.to_owned()));
    assert_eq!(endpoints(&all, Ok(1)), Some(1), "a connected voter");
    assert_eq!(endpoints(&all, Ok(3)), Some(2), "a voter that is cut off");
    assert_eq!(endpoints(&all, other_side()), Some(2), "the rest of the first side");
    assert_eq!(endpoints(&[], other_side()), None, "the first side is gone");
}

#[test]
fn each_kind_of_split_is_critical() {
    let cases: [(&str, Change); 7] = [
        ("cluster IDs", |all, _| all[2].status.header.as_mut().unwrap().cluster_id = 8),
        ("timelines", |all, _| {
            history(&mut all[0], "origin", 1);
            history(&mut all[2], "origin", 2);
        }),
        ("leaders", |all, _| all[2].status.leader = 3),
        ("leaders", |all, _| {
            (all[2].status.leader, all[2].status.raft_term) = (3, 2);
            all[2].members.drain(..2);
        }),
        ("member lists", |all, _| all[1].members.truncate(2)),
        ("member lists", |all, round| {
            all[1].members[2].is_learner = true;
            for (lead, answers) in (0..).zip(all) {
                advance(answers, 100 * round + lead, 0);
            }
        }),
        ("revisions", |all, _| advance(&mut all[1], 0, 1)),
    ];
    for (expected, change) in cases {
        assert!(split(change).is_some_and(|text| text.contains(expected)), "{expected}");
    }
}

#[test]
fn elections_changes_lags_and_writes_are_no_split() {
    let cases: [(&str, Change); 6] = [
        ("a deposed leader hangs", |all, _| {
            (all[2].status.leader, all[2].status.raft_term) = (3, 4)
        }),
        ("an election", |all, round| all[2].status.leader = if round == 2 { 3 } else { 1 }),
        ("a history is known in part", |all, _| {
            history(&mut all[0], "origin", 1);
            history(&mut all[2], "first_request", 2);
        }),
        ("a change after the first status, which the others lag behind", |all, round| {
            all[0].members.truncate(2);
            advance(&mut all[0], round, 0);
        }),
        ("a change after the last status", |all, round| all[0].members[2].is_learner = round == 2),
        ("revisions are ahead of the index", |all, round| {
            for (lead, answers) in (0..).zip(all) {
                advance(answers, 100 * round, 100 * round + lead);
            }
        }),
    ];
    for (case, change) in cases {
        assert_eq!(split(change), None, "{case}");
    }
}
