//! Tells a jump of the tracking from the motion of a hand, by the camera's positions.

use nalgebra::Vector3;

/// A position may be this far from where the last velocity leads, plus what this acceleration explains.
const JUMP_M_MIN: f64 = 0.05;
const ACCELERATION_M_S2_MAX: f64 = 3.0;
/// A fast display repeats a position for up to this long, if a camera at 30 Hz drops two frames.
const REPEAT_S_MAX: f64 = 0.11;

#[derive(Clone, Debug, Default)]
pub(super) struct Motion {
    /// The last position, and its time in seconds.
    last: Option<(Vector3<f64>, f64)>,
    /// The step that led there, and its duration in seconds.
    step: Option<(Vector3<f64>, f64)>,
}

impl Motion {
    /// Takes the next position, and returns whether it is a jump.
    pub(super) fn advance(&mut self, position: Vector3<f64>, time_s: f64) -> bool {
        let (last, last_s) = *self.last.get_or_insert((position, time_s));
        let (step, step_s) = (position - last, time_s - last_s);
        let stands = self.step.is_some_and(|(before, _)| before == Vector3::<f64>::zeros());
        if step_s <= 0.0 || (position == last && !stands && step_s < REPEAT_S_MAX) {
            return false;
        }
        let is_jump = self.step.is_some_and(|(before, before_s)| {
            let explained_m = ACCELERATION_M_S2_MAX * step_s * (step_s + before_s) / 2.0;
            JUMP_M_MIN + explained_m < (step - before * (step_s / before_s)).norm()
        });
        self.last = Some((position, time_s));
        self.step = Some((step, step_s));
        is_jump && position != last
    }
}
