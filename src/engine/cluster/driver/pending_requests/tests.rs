//! Random orders of arrivals, batches, refusals and timeouts.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::engine::Clock;
use crate::engine::result::oneshot::Oneshot;

#[derive(Clone, Debug)]
enum Step {
    /// A write arrives with this many milliseconds left.
    Write(u64),
    /// A request for the leader arrives.
    Ask,
    Begin(Kind),
    /// The replica answers all that it has, with or without a leader.
    Answer {
        has_leader: bool,
    },
    Resume,
    Wait(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0_u64..100).prop_map(Step::Write),
        1 => Just(Step::Ask),
        2 => Just(Step::Begin(Kind::Write)),
        1 => Just(Step::Begin(Kind::ToLeader)),
        2 => any::<bool>().prop_map(|has_leader| Step::Answer { has_leader }),
        2 => Just(Step::Resume),
        1 => (0_u64..40).prop_map(Step::Wait),
    ]
}

/// Write of a caller. Its command is its position among the writes.
struct Write {
    deadline: Instant,
    result: Arc<Oneshot<Answer>>,
    is_with_replica: bool,
}

struct Model {
    requests: PendingRequests,
    now: Instant,
    writes: Vec<Write>,
    /// Tokens that the replica has, each with the position of its write if it is one.
    with_replica: Vec<(u64, Option<usize>)>,
    applied: Vec<usize>,
}

impl Model {
    fn run(&mut self, step: &Step) {
        match *step {
            Step::Write(left) => {
                let (responder, result) = Responder::new();
                let command = [u8::try_from(self.writes.len()).unwrap()].into();
                let deadline = self.now + Duration::from_millis(left);
                self.requests.add(PendingRequest::Write { command, responder }, deadline);
                self.writes.push(Write { deadline, result, is_with_replica: false });
            }
            Step::Ask => {
                let (request, (responder, _)) = (Request::Transfer(None), Responder::new());
                self.requests
                    .add(PendingRequest::AskLeader { request, responder }, self.requests.deadline(self.now));
            }
            Step::Begin(kind) => {
                self.requests.begin(kind, self.now).into_iter().for_each(|input| self.give(input))
            }
            Step::Answer { has_leader } => self.answer(has_leader),
            Step::Resume => self.requests.resume(),
            Step::Wait(time) => self.now += Duration::from_millis(time),
        }
        self.expire();
    }

    fn give(&mut self, input: Input) {
        match input {
            Input::ProposeAll(proposals) => {
                for Proposal { token, command, timeout } in proposals {
                    let position = usize::from(command[0]);
                    let write = &mut self.writes[position];
                    assert_eq!(self.now + timeout, write.deadline, "the deadline has moved");
                    assert!(!write.result.is_ready(), "a write begins after it has failed");
                    write.is_with_replica = true;
                    self.with_replica.push((token, Some(position)));
                }
            }
            Input::Ask { token, .. } => self.with_replica.push((token, None)),
            _ => unreachable!("the model has no reads"),
        }
    }

    fn answer(&mut self, has_leader: bool) {
        for (token, position) in std::mem::take(&mut self.with_replica) {
            let Some((request, deadline)) = self.requests.take(token) else { continue };
            if has_leader {
                self.applied.extend(position);
            } else {
                position.into_iter().for_each(|position| self.writes[position].is_with_replica = false);
                self.requests.park(token, request, deadline);
            }
        }
    }

    fn expire(&mut self) {
        let open: Vec<_> = self.writes.iter().filter(|write| !write.result.is_ready()).collect();
        self.requests.expire(self.now, |_| Error::TimedOut);
        for write in open {
            assert_eq!(write.result.is_ready(), write.deadline <= self.now);
            if let Some(result) = write.result.wait(|| Some(Duration::ZERO)) {
                let Err(Error::Unavailable { may_have_applied, .. }) = result else { panic!("{result:?}") };
                assert_eq!(may_have_applied, write.is_with_replica);
                // It stays ready for later checks.
                write.result.send(Err(Error::TimedOut));
            }
        }
    }
}

proptest! {
    #[test]
    fn writes_keep_their_order_and_their_deadline(steps in vec(step(), 0..60)) {
        let requests = PendingRequests::new(Duration::from_millis(100));
        let (writes, with_replica, applied) = Default::default();
        let mut model = Model { requests, now: Clock::instant(), writes, with_replica, applied };
        steps.iter().chain([&Step::Wait(100)]).for_each(|step| model.run(step));
        prop_assert!(model.applied.is_sorted(), "{:?}", model.applied);
        prop_assert!(model.requests.is_empty());
    }
}
