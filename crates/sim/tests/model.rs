//! Parts of the model by themselves. They are compiled in here: the library has no unit tests, which would build all
//! of it a second time.

#[path = "../src/model/jumps.rs"]
mod jumps;
#[path = "../src/model/transcript.rs"]
mod transcript;

use jumps::Jumps;
use transcript::{Source, Transcript};

#[test]
fn a_jump_ahead_counts_after_it_is_taken_back_and_a_jump_back_does_not() {
    let mut jumps = Jumps::default();
    [-20, 30, 0, -40].into_iter().for_each(|skew| jumps.note(skew));
    let gained: Vec<i64> = (0..=jumps.count()).map(|count| jumps.most_gained_ms(count)).collect();
    assert_eq!(gained, [50, 50, 0, 0, 0]);
}

#[test]
fn negative_control_lost_doubled_and_reordered_records_are_anomalies_of_a_transcript() {
    let judged = |records: &[(i64, u64)]| {
        let mut transcript = Transcript::default();
        [7, 8, 9].into_iter().for_each(|value| transcript.write(value, Source::Producer(0, 1)));
        transcript.write(6, Source::Record(6));
        transcript.confirm(0, 7);
        transcript.read(transcript.now(), 1, &[(0, 7)]);
        transcript.judge(0, records)
    };
    assert_eq!(judged(&[(0, 7), (1, 6), (2, 8)]), Ok(1));
    assert!(judged(&[]).unwrap_err().contains("Lost"));
    assert!(judged(&[(0, 7), (1, 7)]).unwrap_err().contains("Duplicate"));
    assert!(judged(&[(0, 7), (1, 9), (2, 8)]).unwrap_err().contains("Reordered"));
}
