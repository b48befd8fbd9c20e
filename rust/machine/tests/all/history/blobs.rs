//! Replaces every value in a history's commands with a blob reference.

use codec::command::*;

use super::History;
use crate::common::blobs::{reference, store};

/// Number of blobs. It is high enough that some blobs lose their last reference during a history.
const BLOBS: u64 = 5;

impl History {
    pub fn with_blobs() -> Self {
        let mut history = Self::new();
        (0..BLOBS).for_each(|number| store(&mut history.cluster, number));
        history.refers = true;
        history
    }

    pub(super) fn refer(&self, body: &mut Body) {
        let mut number = self.cluster.machine.revision();
        for value in values_of(body) {
            number += 1;
            *value = reference(number % BLOBS);
        }
    }
}

fn values_of(body: &mut Body) -> Vec<&mut Vec<u8>> {
    match body {
        Body::Submit(Submit { tasks, .. })
        | Body::Expand(Expand { tasks, .. })
        | Body::Plan(Plan { tasks, .. })
        | Body::CallTasks(CallTasks { tasks, .. }) => tasks.iter_mut().map(|task| &mut task.payload).collect(),
        Body::Complete(Complete { result: value, .. })
        | Body::PutKey(PutKey { value, .. })
        | Body::GiveInput(GiveInput { value, .. })
        | Body::SendSignal(SendSignal { value, .. })
        | Body::SignalTask(SignalTask { value, .. })
        | Body::ForgetSteps(ForgetSteps { checkpoint: value, .. }) => vec![value],
        Body::Progress(Progress { checkpoint: value, .. }) | Body::Retry(Retry { payload: value, .. }) => {
            value.iter_mut().collect()
        }
        Body::Suspend(suspend) => suspend.otherwise.iter_mut().chain(&mut suspend.checkpoint).collect(),
        Body::RecordSteps(record) => {
            let steps = record.steps.iter_mut();
            steps.map(|step| step.question.as_mut().and_then(|ask| ask.otherwise.as_mut()).unwrap_or(&mut step.result)).collect()
        }
        Body::Txn(txn) => {
            let steps = txn.then.iter_mut().chain(&mut txn.otherwise).filter_map(|operation| operation.step.as_mut());
            steps.filter_map(|step| if let TxnStep::Put(put) = step { Some(&mut put.value) } else { None }).collect()
        }
        _ => Vec::new(),
    }
}
