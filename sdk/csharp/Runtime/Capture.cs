#nullable enable
using System;
using System.Collections.Generic;
using System.Linq;
using System.Numerics;

namespace Anchorhold
{
    /// <summary>What the user should do next.</summary>
    public enum CaptureHint
    {
        /// <summary>The anchor is not in the image.</summary>
        LookAtAnchor,

        /// <summary>Frames from other directions are needed.</summary>
        MoveSideways,

        /// <summary>There are enough frames to host.</summary>
        Done,
    }

    /// <summary>
    /// Picks the frames for hosting, from their poses alone, while the user moves around the anchor. It keeps at most 16: a
    /// further one must widen the arc, and replaces the one that adds least. Use it from one thread.
    /// </summary>
    public sealed class Capture
    {
        // Seen from the anchor, kept frames are at least this far apart.
        private const double StepDeg = 3;
        private const int FramesMax = 16;
        private const double FramesEnough = 8;
        private const double ArcDegEnough = 30;

        private readonly Vector3 at;
        private readonly List<Frame> kept = new();
        // Those of the last frame. Until the first, 30° to each side.
        private Intrinsics camera = new(2, 2, Math.Sqrt(3), Math.Sqrt(3), 1, 1);
        private Quaternion sensorTurn = Quaternion.Identity;
        private bool isInView;

        /// <param name="at">Where the user put the anchor, in the space of the frames.</param>
        public Capture(UnityPose at) => this.at = at.Position;

        /// <summary>In the order of time.</summary>
        public IReadOnlyList<Frame> Frames => kept.ToArray();

        /// <summary>From 0 to 1, which takes 8 frames on an arc of 30°.</summary>
        public double Progress => Math.Min(1, Math.Min(kept.Count / FramesEnough, ArcDeg(Directions()) / ArcDegEnough));

        /// <summary>For the pose that <see cref="Wants"/> or <see cref="Add"/> got last.</summary>
        public CaptureHint Hint => Progress >= 1 ? CaptureHint.Done : isInView ? CaptureHint.MoveSideways : CaptureHint.LookAtAnchor;

        /// <summary><see cref="Frames"/> as the file for `anchorhold localize --session`. It holds the images.</summary>
        public string Record() => SessionFile(kept);

        /// <summary>Whether <see cref="Add"/> would keep a frame with this pose. Ask before acquiring the image.</summary>
        public bool Wants(UnityPose pose)
        {
            var (directions, next) = (Directions(), pose.Position - at);
            var point = Vector3.Transform(-next, Quaternion.Conjugate(pose.Rotation * sensorTurn));
            isInView = camera.Shows(point.X, -point.Y, point.Z);
            if (!isInView || directions.Any(other => AngleDeg(other, next) < StepDeg)) return false;
            return kept.Count < FramesMax || ArcDeg(directions.Append(next).ToList()) > ArcDeg(directions);
        }

        /// <summary>Keeps a copy of the frame if <see cref="Wants"/> says so, and returns whether it did.</summary>
        public bool Add(Frame frame)
        {
            (camera, sensorTurn) = (frame.Camera, frame.SensorTurn);
            if (!Wants(frame.Pose)) return false;
            kept.Add(frame.CopyToSend());
            if (kept.Count > FramesMax) kept.RemoveAt(LeastUseful(Directions()));
            return true;
        }

        internal static string SessionFile(IEnumerable<Frame> frames)
        {
            var seen = frames.Select(Axes.ToApi).ToList();
            var file = Json.Tree(new Api.BuildMapRequest { Frames = seen });
            file["format"] = "anchorhold.session/1";
            return System.Text.Encoding.UTF8.GetString(Json.Write(file));
        }

        private List<Vector3> Directions() => kept.ConvertAll(frame => frame.Pose.Position - at);

        private static double AngleDeg(Vector3 a, Vector3 b) => Math.Atan2(Vector3.Cross(a, b).Length(), Vector3.Dot(a, b)) * 180 / Math.PI;

        private static double ArcDeg(List<Vector3> directions) =>
            directions.SelectMany(a => directions.Select(b => AngleDeg(a, b))).DefaultIfEmpty().Max();

        /// <summary>The index of the direction that is nearest to two others, and is no end of the arc.</summary>
        private static int LeastUseful(List<Vector3> directions)
        {
            // Single precision may give an angle another last digit in the other direction.
            var arcDeg = ArcDeg(directions) - 1e-3;
            var gaps = directions.ConvertAll(a =>
            {
                // The first angle is that to itself.
                var angles = directions.Select(b => AngleDeg(a, b)).OrderBy(angle => angle).ToList();
                return angles[^1] >= arcDeg ? double.PositiveInfinity : angles[1] + angles[2];
            });
            return gaps.IndexOf(gaps.Min());
        }
    }
}
