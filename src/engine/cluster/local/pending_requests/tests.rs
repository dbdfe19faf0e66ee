//! Checks that writes keep their order and deadlines under random sequences of arrivals, batches, refusals
//! and timeouts.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::engine::Clock;
use crate::engine::result::oneshot::Oneshot;

#[derive(Clone, Debug)]
enum RequestStep {
    /// A write arrives whose deadline is this many milliseconds away.
    Write(u64),
    /// A request for the leader arrives.
    Ask,
    Begin(RequestKind),
    /// The replica completes all requests in progress. Without a leader, it refuses them.
    Answer {
        has_leader: bool,
    },
    Resume,
    Wait(u64),
}

fn step() -> impl Strategy<Value = RequestStep> {
    prop_oneof![
        3 => (0_u64..100).prop_map(RequestStep::Write),
        1 => Just(RequestStep::Ask),
        2 => Just(RequestStep::Begin(RequestKind::Write)),
        1 => Just(RequestStep::Begin(RequestKind::ToLeader)),
        2 => any::<bool>().prop_map(|has_leader| RequestStep::Answer { has_leader }),
        2 => Just(RequestStep::Resume),
        1 => (0_u64..40).prop_map(RequestStep::Wait),
    ]
}

/// A write that the test has submitted. Its command is a single byte: its index in `Model::writes`.
struct Write {
    deadline: Instant,
    result: Arc<Oneshot<WriteAnswer>>,
    is_with_replica: bool,
}

struct Model {
    requests: PendingRequests,
    now: Instant,
    writes: Vec<Write>,
    /// The tokens of the requests in progress. For a write, the second value is its index in `writes`.
    with_replica: Vec<(u64, Option<usize>)>,
    applied: Vec<usize>,
}

impl Model {
    fn run(&mut self, step: &RequestStep) {
        match *step {
            RequestStep::Write(left) => {
                let (responder, result) = Responder::new();
                let command = [u8::try_from(self.writes.len()).unwrap()].into();
                let deadline = self.now + Duration::from_millis(left);
                self.requests.add(PendingRequest::Write { command, responder }, deadline);
                self.writes.push(Write { deadline, result, is_with_replica: false });
            }
            RequestStep::Ask => {
                let request = Request::Transfer(None);
                let (responder, _) = Responder::new();
                self.requests
                    .add(PendingRequest::AskLeader { request, responder }, self.requests.deadline(self.now));
            }
            RequestStep::Begin(kind) => {
                for input in self.requests.begin(kind, self.now) {
                    self.give(input);
                }
            }
            RequestStep::Answer { has_leader } => self.answer(has_leader),
            RequestStep::Resume => self.requests.resume(),
            RequestStep::Wait(time) => self.now += Duration::from_millis(time),
        }
        self.expire();
    }

    fn give(&mut self, input: ReplicaInput) {
        match input {
            ReplicaInput::ProposeAll(proposals) => {
                for CallerCommand { token, command, timeout } in proposals {
                    let position = usize::from(command[0]);
                    let write = &mut self.writes[position];
                    assert_eq!(self.now + timeout, write.deadline, "the deadline has moved");
                    assert!(!write.result.is_ready(), "a write begins after it has failed");
                    write.is_with_replica = true;
                    self.with_replica.push((token, Some(position)));
                }
            }
            ReplicaInput::Ask { token, .. } => self.with_replica.push((token, None)),
            _ => unreachable!("the model has no reads"),
        }
    }

    fn answer(&mut self, has_leader: bool) {
        for (token, position) in std::mem::take(&mut self.with_replica) {
            let Some((request, deadline)) = self.requests.take(token) else { continue };
            if has_leader {
                self.applied.extend(position);
            } else {
                if let Some(position) = position {
                    self.writes[position].is_with_replica = false;
                }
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
                // `wait` took the result out. Put one back, so that later checks still see the write as
                // finished.
                write.result.send(Err(Error::TimedOut));
            }
        }
    }
}

proptest! {
    #[test]
    fn writes_keep_their_order_and_their_deadline(steps in vec(step(), 0..60)) {
        let requests = PendingRequests::new(Duration::from_millis(100));
        let mut model = Model {
            requests,
            now: Clock::instant(),
            writes: Vec::new(),
            with_replica: Vec::new(),
            applied: Vec::new(),
        };
        for step in &steps {
            model.run(step);
        }
        model.run(&RequestStep::Wait(100));
        prop_assert!(model.applied.is_sorted(), "{:?}", model.applied);
        prop_assert!(model.requests.is_empty());
    }
}
