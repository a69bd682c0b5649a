//! Tests of assignment properties on random groups.

use super::*;
use types::SeededRng;

struct Member {
    id: String,
    process: String,
    previous_target: Tasks,
    offsets: BTreeMap<Task, i64>,
}

fn run_assignor(
    members: &[Member],
    subtopologies: &[Subtopology],
    standbys: usize,
) -> BTreeMap<String, Tasks> {
    let tags = BTreeMap::new();
    let specs: Vec<MemberSpec<'_>> = members
        .iter()
        .map(|member| MemberSpec {
            id: &member.id,
            process: &member.process,
            previous_tasks: &member.previous_target,
            offsets: &member.offsets,
            tags: &tags,
        })
        .collect();
    assign(&specs, subtopologies, standbys)
}

fn member(id: usize, process: usize) -> Member {
    Member {
        id: format!("m{id}"),
        process: format!("p{process}"),
        previous_target: Tasks::default(),
        offsets: BTreeMap::new(),
    }
}

fn stateful_subtopology(id: &str, tasks: i32) -> Subtopology {
    Subtopology {
        id: id.into(),
        tasks,
        has_state: true,
    }
}

fn random_index(rng: &mut SeededRng, below: usize) -> usize {
    usize::try_from(rng.below(below as u64)).expect("small")
}

/// Asserts the invariants of every assignment.
fn assert_assignment_invariants(
    members: &[Member],
    subtopologies: &[Subtopology],
    standbys: usize,
    targets: &BTreeMap<String, Tasks>,
) {
    let expected: BTreeSet<Task> = subtopologies
        .iter()
        .flat_map(|subtopology| {
            (0..subtopology.tasks).map(|partition| (Arc::clone(&subtopology.id), partition))
        })
        .collect();
    let active: Vec<&Task> = targets.values().flat_map(|tasks| &tasks.active).collect();
    assert_eq!(
        (active.len(), active.into_iter().cloned().collect()),
        (expected.len(), expected.clone()),
        "each task should be assigned once"
    );
    let counts: Vec<usize> = targets.values().map(|tasks| tasks.active.len()).collect();
    let (least, most) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
    assert!(
        most - least <= 1,
        "active tasks should be balanced: {counts:?}"
    );
    let processes: BTreeSet<&str> = members
        .iter()
        .map(|member| member.process.as_str())
        .collect();
    for task in &expected {
        let holders = members.iter().filter(|member| {
            targets[&member.id].active.contains(task) || targets[&member.id].standby.contains(task)
        });
        let holders: Vec<&str> = holders.map(|member| member.process.as_str()).collect();
        let has_state = subtopologies
            .iter()
            .any(|subtopology| subtopology.has_state && subtopology.id == task.0);
        let copies = if has_state { standbys } else { 0 };
        assert_eq!(holders.len(), (copies + 1).min(processes.len()), "{task:?}");
        assert_eq!(
            holders.iter().collect::<BTreeSet<_>>().len(),
            holders.len(),
            "no process should hold {task:?} twice"
        );
    }
}

#[test]
fn assignment_is_balanced_and_sticky() {
    for seed in 0..300 {
        let rng = &mut SeededRng::new(seed);
        let mut members: Vec<Member> = (0..=random_index(rng, 8))
            .map(|id| member(id, random_index(rng, 4)))
            .collect();
        let subtopologies: Vec<Subtopology> = (0..=random_index(rng, 4))
            .map(|id| Subtopology {
                id: id.to_string().into(),
                tasks: random_index(rng, 9) as i32,
                has_state: rng.below(2) == 0,
            })
            .collect();
        let standbys = random_index(rng, 3);
        let targets = run_assignor(&members, &subtopologies, standbys);
        assert_assignment_invariants(&members, &subtopologies, standbys, &targets);
        for member in &mut members {
            member.previous_target = targets[&member.id].clone();
        }
        let again = run_assignor(&members, &subtopologies, standbys);
        let active = |targets: &BTreeMap<String, Tasks>| {
            targets
                .iter()
                .map(|(id, tasks)| (id.clone(), tasks.active.clone()))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            active(&again),
            active(&targets),
            "seed {seed}: an unchanged group should keep its assignment"
        );
        // A new member joins. The existing members must lose only the tasks that move to the new member.
        members.push(member(100, 9));
        let targets = run_assignor(&members, &subtopologies, standbys);
        assert_assignment_invariants(&members, &subtopologies, standbys, &targets);
        let (moved, total) = (
            targets["m100"].active.len(),
            subtopologies
                .iter()
                .map(|subtopology| subtopology.tasks as usize)
                .sum::<usize>(),
        );
        let stayed: usize = members
            .iter()
            .map(|subtopology| {
                subtopology
                    .previous_target
                    .active
                    .intersection(&targets[&subtopology.id].active)
                    .count()
            })
            .sum();
        assert_eq!(stayed + moved, total, "seed {seed}");
    }
}

#[test]
fn task_is_assigned_to_member_with_its_state() {
    let task = |partition| (Arc::from("0"), partition);
    let mut members = vec![member(0, 0), member(1, 1), member(2, 2)];
    // The owner of tasks 0 to 2 has left. m0 has a standby of task 0, m1 has local state for tasks 0 and 1, and m2 has
    // newer state for task 1.
    members[0].previous_target.standby = BTreeSet::from([task(0)]);
    members[1].offsets = BTreeMap::from([(task(0), 900), (task(1), 10)]);
    members[2].offsets = BTreeMap::from([(task(1), 900)]);
    let targets = run_assignor(&members, &[stateful_subtopology("0", 3)], 0);
    let active = |id: &str| {
        targets[id]
            .active
            .iter()
            .map(|(_, partition)| *partition)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        (active("m0"), active("m1"), active("m2")),
        (vec![0], vec![2], vec![1])
    );
}

#[test]
fn standbys_are_spread_by_client_tags() {
    let members = [member(0, 0), member(1, 1), member(2, 2)];
    let zones = ["a", "a", "b"].map(|zone| BTreeMap::from([("zone", zone)]));
    let specs: Vec<MemberSpec<'_>> = members
        .iter()
        .zip(&zones)
        .map(|(one, tags)| MemberSpec {
            id: &one.id,
            process: &one.process,
            previous_tasks: &one.previous_target,
            offsets: &one.offsets,
            tags,
        })
        .collect();
    let targets = assign(&specs, &[stateful_subtopology("0", 3)], 1);
    for (id, tasks) in &targets {
        for task in &tasks.standby {
            let owner = targets
                .iter()
                .find(|(_, tasks)| tasks.active.contains(task))
                .unwrap()
                .0;
            assert_ne!(
                (id == "m2"),
                (owner == "m2"),
                "{task:?} is in one zone only: {targets:?}"
            );
        }
    }
}
