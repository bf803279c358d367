#nullable enable
using System.Numerics;

namespace Anchorhold
{
    /// <summary>Tells a jump of the tracking from the motion of a hand, by the camera's positions.</summary>
    internal sealed class Motion
    {
        // A position may be this far from where the last velocity leads, plus what this acceleration in m/s² explains.
        private const double JumpMMin = 0.05, AccelerationMax = 3;
        // A fast display repeats a position for up to this long, if a camera at 30 Hz drops two frames.
        private const double RepeatSMax = 0.11;

        private (Vector3 Position, double TimeS)? last;
        private (Vector3 Step, double DurationS)? lastStep;

        /// <summary>Takes the next position, and returns whether it is a jump.</summary>
        public bool Advance(Vector3 position, double timeS)
        {
            var (from, fromS) = last ??= (position, timeS);
            var (step, stepS) = (position - from, timeS - fromS);
            var stands = lastStep?.Step == Vector3.Zero;
            if (stepS <= 0 || (position == from && !stands && stepS < RepeatSMax)) return false;
            var (before, beforeS) = lastStep ?? (step, stepS);
            (last, lastStep) = ((position, timeS), (step, stepS));
            return position != from && Vector3.Distance(step, before * (float)(stepS / beforeS)) > JumpMMin + AccelerationMax * stepS * (stepS + beforeS) / 2;
        }
    }
}
