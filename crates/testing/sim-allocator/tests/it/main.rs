//! What is allocated is booked to whom the thread works for, until it is freed.

use quorate_sim_allocator::{Books, Owner, is_booked};

#[global_allocator]
static BOOKS: Books = Books;

const ONE: Owner = Owner(1);
const OTHER: Owner = Owner(255);

#[test]
fn a_piece_is_its_first_owners_until_it_is_freed() {
    assert!(is_booked());
    let piece = {
        let _work = ONE.works();
        vec![7u8; 1000]
    };
    assert_eq!((ONE.held_bytes(), OTHER.held_bytes()), (1000, 0));
    let piece = {
        let _work = OTHER.works();
        let mut piece = piece;
        piece.reserve_exact(4000);
        assert!(piece.iter().all(|byte| *byte == 7));
        piece
    };
    assert_eq!((ONE.held_bytes(), OTHER.held_bytes()), (5000, 0), "it grew, and is whose it was");
    let _work = OTHER.works();
    drop(piece);
    assert_eq!((ONE.held_bytes(), OTHER.held_bytes()), (0, 0));
}

#[test]
fn work_within_work_ends_with_it() {
    let _outer = ONE.works();
    let inner = OTHER.works();
    let theirs = Box::new([0u8; 64]);
    drop(inner);
    let ours = Box::new([0u8; 32]);
    assert_eq!((ONE.held_bytes(), OTHER.held_bytes()), (32, 64));
    drop((theirs, ours));
    assert_eq!((ONE.held_bytes(), OTHER.held_bytes()), (0, 0));
}

#[test]
fn pieces_are_zeroed_and_aligned_as_asked_for() {
    #[repr(align(4096))]
    struct Page([u8; 4096]);
    let _work = ONE.works();
    for _ in 0..100 {
        let page = Box::new(Page([1; 4096]));
        let zeroed = vec![0u8; 300_000];
        assert!(std::ptr::from_ref(&*page).addr().is_multiple_of(4096) && page.0[4095] == 1);
        assert!(zeroed.iter().all(|byte| *byte == 0));
        assert_eq!(ONE.held_bytes(), 304_096);
    }
    assert_eq!(ONE.held_bytes(), 0);
}
