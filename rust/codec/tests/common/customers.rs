//! Samples for the additions of machine version 13.

use codec::command::*;
use codec::frame::FrameKind;
use codec::row::*;

use super::commands::entry;
use super::sample::*;

pub fn submit_with_warning() -> Body {
    let warnings = vec![Warning { code: text("value_changed"), message: text("a zone is lost") }];
    Body::Submit(Submit { tasks: vec![TaskSpec { warnings, ..TaskSpec::default() }], ..Submit::default() })
}

pub fn samples() -> Vec<Sample> {
    vec![
        frame_sample("command_submit_warnings", FrameKind::EntryPayload, entry(submit_with_warning())),
        row_sample("step_rewound", StepRow { rewound: true, ..StepRow::default() }),
    ]
}
