// Picks the frames for hosting from their poses.
//
// Invariant: the frames fit one request to build a map, also as raw pixels in JSON. Only JPEG files of over 780 kB each can
// exceed that. `sdk/traces` specifies the rules for all SDKs.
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
        /// <summary>The anchor is not in the image, or is not placed yet.</summary>
        LookAtAnchor,

        /// <summary>Frames from other directions are needed.</summary>
        MoveSideways,

        /// <summary>There are enough frames to host.</summary>
        Done,
    }

    /// <summary>
    /// Picks the frames for hosting. Start it before the user places the anchor, and use it from one thread. It keeps up to 16 frames
    /// on an arc around the anchor: a further one must widen the arc, and replaces the one that adds least. Of the other frames it
    /// keeps one after each 15 cm or 10°, the newest 48. With these surroundings, the anchor is also found from elsewhere in the room.
    /// </summary>
    public sealed class Capture
    {
        // Seen from the anchor, the frames of the arc are at least this far apart.
        private const double StepDeg = 3;
        private const int ArcFramesMax = 16;
        private const double ArcFramesEnough = 8, ArcDegEnough = 30;
        // A frame of the surroundings is this far from the last kept frame, or turned this much.
        private const double SurroundingsStepM = 0.15, SurroundingsStepDeg = 10;
        private const int SurroundingsMax = 48, SurroundingsEnough = 24;
        // In Base64, this leaves 110 kB of a message for the poses and the anchor.
        private const int BytesMax = 12_500_000;
        private const int SideStepPx = 16;
        // Until the anchor is placed, tracked frames are this far apart: most users never host.
        private const double UnplacedIntervalS = 0.35;

        private readonly int surroundingsLimit;
        // A frame of the arc has its direction towards the anchor.
        private readonly List<(Frame Frame, Vector3? Direction)> kept = new();
        private Vector3? at;
        // Those of the last frame. Until the first, 30° to each side.
        private Intrinsics camera = new(2, 2, Math.Sqrt(3), Math.Sqrt(3), 1, 1);
        private Quaternion sensorTurn = Quaternion.Identity;
        private bool isInView;
        // Whether a frame of the surroundings was dropped for lack of space.
        private bool isFull;
        // Whether an interruption came after the arc was complete.
        private bool hasEnded;
        private Motion motion = new();
        // The time that Track got last, and what that was at the last kept frame.
        private double? timeS, keptTimeS;

        /// <param name="at">Where the user put the anchor, in the space of the frames.</param>
        public Capture(UnityPose at) : this(at, surroundings: true)
        {
        }

        /// <param name="at">Where the user put the anchor, in the space of the frames. Or call <see cref="Place"/> later.</param>
        /// <param name="surroundings">With false it keeps only frames that show the anchor, so that less of the room is sent.</param>
        public Capture(UnityPose? at = null, bool surroundings = true) => (this.at, surroundingsLimit) = (at?.Position, surroundings ? SurroundingsMax : 0);

        /// <summary>Those of the arc and of the surroundings, in the order of time.</summary>
        public IReadOnlyList<Frame> Frames => kept.Select(it => it.Frame).ToArray();

        /// <summary>From 0 to 1, which takes 8 frames on an arc of 30°. The surroundings do not count.</summary>
        public double Progress => Math.Min(1, Math.Min((kept.Count - Surroundings()) / ArcFramesEnough, ArcDeg(Arc()) / ArcDegEnough));

        /// <summary>Whether the user should walk and look around: it has fewer than 24 frames of the surroundings, and takes more.</summary>
        public bool NeedsSurroundings => !hasEnded && !isFull && Surroundings() < Math.Min(SurroundingsEnough, surroundingsLimit);

        /// <summary>For the pose that <see cref="Wants"/> or <see cref="Add"/> got last.</summary>
        public CaptureHint Hint => Progress >= 1 ? CaptureHint.Done : isInView ? CaptureHint.MoveSideways : CaptureHint.LookAtAnchor;

        /// <summary>How often it was interrupted. When this grows, refresh the session's resolvers.</summary>
        public int Interruptions { get; private set; }

        /// <summary>Whether an interruption has dropped the anchor. Ask the user to place it again.</summary>
        public bool NeedsRescan { get; private set; }

        /// <summary><see cref="Frames"/> as the file for `anchorhold localize --session`. It holds the images.</summary>
        public string Record() => SessionFile(Frames);

        /// <summary>Sets where the user put the anchor. If it is moved, frames that no longer fit its arc become surroundings.</summary>
        public void Place(UnityPose at)
        {
            if (hasEnded) Clear();
            (this.at, hasEnded, NeedsRescan) = (at.Position, false, false);
            var before = kept.ToArray();
            kept.Clear();
            foreach (var it in before) kept.Add(it.Direction == null ? it : Classify(it.Frame));
            Trim();
        }

        /// <summary>
        /// Call it for every frame of a live session, before <see cref="Wants"/>, with the frame's time on a steady clock. It calls
        /// <see cref="Interrupt"/> if the position jumps. Until the anchor is placed, it also limits the capture to three frames a second.
        /// </summary>
        public void Track(UnityPose pose, TimeSpan time)
        {
            timeS = time.TotalSeconds;
            if (motion.Advance(pose.Position, time.TotalSeconds)) Interrupt();
        }

        /// <summary>
        /// Call it when tracking is lost, because later poses may not fit the earlier ones. With a complete arc, the capture keeps its frames
        /// and takes no more: host them with the pose that <see cref="Place"/> got. Otherwise it drops its frames and its anchor.
        /// </summary>
        public void Interrupt()
        {
            Interruptions++;
            (motion, hasEnded) = (new(), Progress >= 1);
            if (hasEnded) return;
            NeedsRescan |= at != null;
            at = null;
            Clear();
        }

        /// <summary>Whether <see cref="Add"/> would keep a frame with this pose. Ask before acquiring the image.</summary>
        public bool Wants(UnityPose pose)
        {
            var direction = Direction(camera, sensorTurn, pose);
            isInView = direction != null;
            if (hasEnded || (at == null && timeS - keptTimeS is >= 0 and < UnplacedIntervalS)) return false;
            return ArcTakes(direction) || SurroundingsTake(pose);
        }

        /// <summary>Keeps a copy of the frame if <see cref="Wants"/> says so, and returns whether it did.</summary>
        public bool Add(Frame frame)
        {
            (camera, sensorTurn) = (frame.Camera, frame.SensorTurn);
            if (!Wants(frame.Pose)) return false;
            kept.Add(Classify(frame.CopyToSend()));
            keptTimeS = timeS;
            if (Arc() is { Count: > ArcFramesMax } arc)
            {
                var dropped = arc[LeastUseful(arc)];
                kept.RemoveAll(it => it.Direction == dropped);
            }
            Trim();
            return true;
        }

        internal static string SessionFile(IEnumerable<Frame> frames)
        {
            var seen = frames.Select(Axes.ToApi).ToList();
            var file = Json.Tree(new Api.BuildMapRequest { Frames = seen });
            file["format"] = "anchorhold.session/1";
            return System.Text.Encoding.UTF8.GetString(Json.Write(file));
        }

        private void Clear()
        {
            kept.Clear();
            (isFull, isInView) = (false, false);
        }

        private List<Vector3> Arc() => kept.Where(it => it.Direction != null).Select(it => it.Direction!.Value).ToList();

        private int Surroundings() => kept.Count(it => it.Direction == null);

        /// <summary>From a camera to the anchor, if that is in its image.</summary>
        private Vector3? Direction(Intrinsics lens, Quaternion turn, UnityPose pose)
        {
            if (at - pose.Position is not { } towards) return null;
            var point = Vector3.Transform(towards, Quaternion.Conjugate(pose.Rotation * turn));
            return lens.Shows(point.X, -point.Y, point.Z) ? towards : (Vector3?)null;
        }

        private bool ArcTakes(Vector3? direction)
        {
            if (direction is not { } next) return false;
            var arc = Arc();
            return arc.All(other => AngleDeg(other, next) >= StepDeg) && (arc.Count < ArcFramesMax || ArcDeg(arc.Append(next).ToList()) > ArcDeg(arc));
        }

        private bool SurroundingsTake(UnityPose pose)
        {
            bool IsClose(UnityPose other) => Schedule.IsNear(other, pose, SurroundingsStepM, SurroundingsStepDeg);
            // A pose that is not finite is not close to itself.
            return surroundingsLimit > 0 && IsClose(pose) && (kept.Count == 0 || !IsClose(kept[^1].Frame.Pose));
        }

        private (Frame, Vector3?) Classify(Frame frame)
        {
            var direction = Direction(frame.Camera, frame.SensorTurn, frame.Pose);
            return ArcTakes(direction) ? (frame, direction) : (ForSurroundings(frame), null);
        }

        /// <summary>Drops the oldest surroundings until the frames fit a request.</summary>
        private void Trim()
        {
            while (kept.FindIndex(it => it.Direction == null) is >= 0 and var oldest)
            {
                if (Surroundings() <= surroundingsLimit && kept.Sum(it => (it.Frame.Jpeg ?? it.Frame.Pixels).Length) <= BytesMax) return;
                kept.RemoveAt(oldest);
                isFull = true;
            }
        }

        /// <summary>Shrinks a frame until 48 of it fit beside 16 of its present size.</summary>
        private static Frame ForSurroundings(Frame frame)
        {
            var pixels = frame.Pixels.Length;
            var allowed = Math.Max(BytesMax - ArcFramesMax * pixels, 0) / SurroundingsMax;
            if (pixels <= allowed) return frame;
            var sidePx = Math.Max(frame.Camera.Width, frame.Camera.Height) * Math.Sqrt((double)allowed / pixels);
            return frame.ShrinkToSend((int)sidePx / SideStepPx * SideStepPx);
        }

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
