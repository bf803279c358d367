// Decides which of an anchor's trusted results is drawn.
//
// Invariants: one result that contradicts the drawn pose never moves it, two in a row that agree do, and so does the first
// result in another map.
#nullable enable
using System;
using System.Collections.Generic;
using System.Linq;

namespace Anchorhold
{
    /// <summary>A result is Doubted if it is the first to contradict the drawn pose.</summary>
    internal enum Change { Kept, Doubted, Jumped }

    internal sealed class Track
    {
        // Results that are kept. Older ones have drifted.
        private const int ResultsKept = 5;
        // Two results contradict each other beyond this share of the viewing distance, within these bounds, or beyond this angle.
        private const double AgreementShare = 0.05, AgreementMMin = 0.02, AgreementMMax = 0.2, AgreementDeg = 3;

        // The newest first.
        private List<Resolved> kept;

        public Track(Resolved result, long frame, double distanceM) => (kept, Frame, DistanceM) = (new() { result }, frame, distanceM);

        /// <summary>The last result, if it contradicts the drawn pose.</summary>
        public Resolved? Doubted { get; private set; }

        /// <summary>Another anchor has shown that tracking jumped since this one was last seen.</summary>
        public bool IsStale { get; set; }

        /// <summary>The number of the frame that gave the last kept result.</summary>
        public long Frame { get; private set; }

        /// <summary>That frame's distance from the anchor.</summary>
        public double DistanceM { get; private set; }

        /// <summary>The kept result with the most inliers; of equal ones, the newest.</summary>
        public Resolved Drawn => kept.Aggregate((best, next) => next.Inliers > best.Inliers ? next : best);

        public Change Add(Resolved result, long frame, double distanceM)
        {
            var meters = Math.Clamp(AgreementShare * distanceM, AgreementMMin, AgreementMMax);
            // Above 1, two results contradict each other.
            double Gap(Resolved a, Resolved b) =>
                Math.Max(Linking.AngleDeg(a.Pose, b.Pose) / AgreementDeg, (a.Pose.Position - b.Pose.Position).Length() / meters);
            var (drawn, last, hasJumped) = (Drawn, Doubted ?? kept[0], false);
            var (off, step) = (Gap(result, drawn), Gap(result, last));
            var isConfirmed = Doubted != null && off > 1 && step <= 1;
            if (!MapHash(result).SequenceEqual(MapHash(drawn)))
            {
                kept.Clear();
            }
            // Drift shows as two results that are much closer to each other than to the drawn one.
            else if (isConfirmed || 2 * step < Math.Min(off, Gap(last, drawn)))
            {
                (kept, hasJumped) = (new() { last }, off > 1 && !IsStale);
            }
            else if (off > 1)
            {
                var isFirst = Doubted == null;
                Doubted = result;
                return isFirst ? Change.Doubted : Change.Kept;
            }
            kept = kept.Prepend(result).Take(ResultsKept).ToList();
            (Doubted, IsStale, Frame, DistanceM) = (null, false, frame, distanceM);
            return hasJumped ? Change.Jumped : Change.Kept;
        }

        private static byte[] MapHash(Resolved result) => result.Anchor.FeatureMap?.Sha256 ?? Array.Empty<byte>();
    }
}
