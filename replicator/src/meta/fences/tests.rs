use super::*;
use crate::layout::Field;

#[test]
fn a_new_fence_supersedes_the_unfence_of_an_earlier_one() {
    let never = FenceMark::default();
    let first = never.fenced_anew();
    let ended = first.unfenced();
    let again = first.fenced_anew();
    assert!(!never.is_fenced() && first.is_fenced() && !ended.is_fenced() && again.is_fenced());
    assert!(never < first && first < ended && ended < again);
    assert_eq!(never.unfenced(), never);
    assert_eq!(ended.unfenced(), ended);
    assert!(ended.fenced_anew() >= again);
}

#[test]
fn the_order_in_which_marks_arrive_does_not_matter() {
    let mark = FenceMark::default().fenced_anew();
    let all = [mark, mark.unfenced(), mark.fenced_anew()];
    for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0], [1, 0, 2]] {
        let mut marks = FenceMarks::default();
        for index in order {
            marks.learn(NodeId(3), all[index]);
        }
        assert_eq!(marks.of(NodeId(3)), all[2]);
        assert_eq!(marks.of(NodeId(2)), FenceMark::default());
        assert!(!marks.learn(NodeId(3), all[1]));
    }
}

#[test]
fn marks_are_read_as_they_were_written_and_impossible_ones_refused() {
    let mut marks = FenceMarks::default();
    marks.learn(NodeId(7), FenceMark::default().fenced_anew());
    let mut bytes = [0; FenceMarks::BYTES];
    marks.write(&mut bytes);
    assert_eq!(FenceMarks::read(&bytes), Some(marks));
    bytes[8..16].fill(0xff);
    assert_eq!(FenceMarks::read(&bytes), None);
    let stored = StoredMark::new("ann", marks.of(NodeId(7)));
    assert!(stored.is_of("ann") && !stored.is_of("bob"));
    let mut bytes = [0; StoredMark::BYTES];
    stored.write(&mut bytes);
    assert_eq!(StoredMark::read(&bytes), Some(stored));
    bytes[4..].fill(0xff);
    assert_eq!(StoredMark::read(&bytes), None);
}

fn name(text: &str) -> Name {
    Name::from(text).expect("a short name")
}

#[test]
fn marks_follow_the_names_when_a_node_is_added() {
    let mut marks = FenceMarks::default();
    let mark = FenceMark::default().fenced_anew();
    marks.learn(NodeId(1), mark);
    let stored = marks.to_store(&[name("ann"), name("cat")]);
    let now = FenceMarks::from_store(&stored, &[name("ann"), name("bob"), name("cat")]);
    assert_eq!(now.of(NodeId(2)), mark);
    assert_eq!(now.of(NodeId(1)), FenceMark::default());
}
