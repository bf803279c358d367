#nullable enable
using System;
using System.Numerics;

namespace Anchorhold
{
    /// <summary>Poses of anchors relative to each other.</summary>
    public static class Linking
    {
        /// <summary>An entry for the Links of an anchor.</summary>
        /// <param name="other">The id of the anchor to link to.</param>
        /// <param name="otherPose">Where that was hosted or resolved in this session.</param>
        /// <param name="at">Where the anchor that gets the link is.</param>
        public static Api.Link Link(string other, UnityPose otherPose, UnityPose at)
        {
            var offset = Axes.ToApi(Compose(Inverse(otherPose), at));
            var p = offset.Position!;
            return new Api.Link { AnchorId = other, XM = p.X, YM = p.Y, ZM = p.Z, Orientation = offset.Orientation };
        }

        /// <summary>The pose of an anchor, if it links to the other or the other links to it.</summary>
        internal static UnityPose? PoseByLink(Api.Anchor anchor, Resolved other)
        {
            if (Offset(anchor, other.Anchor.Id) is { } own) return Compose(other.Pose, own);
            return Offset(other.Anchor, anchor.Id) is { } others ? Compose(other.Pose, Inverse(others)) : (UnityPose?)null;
        }

        internal static UnityPose InSpace(Api.LocalPose pose) =>
            Axes.ToUnity(new() { Position = new() { X = pose.XM, Y = pose.YM, Z = pose.ZM }, Orientation = pose.Orientation });

        internal static double AngleDeg(UnityPose a, UnityPose b)
        {
            var turn = Quaternion.Conjugate(a.Rotation) * b.Rotation;
            return 360 / Math.PI * Math.Atan2(new Vector3(turn.X, turn.Y, turn.Z).Length(), Math.Abs(turn.W));
        }

        private static UnityPose? Offset(Api.Anchor from, string to) => from.Links.Find(it => it.AnchorId == to) is { } link
            ? Axes.ToUnity(new() { Position = new() { X = link.XM, Y = link.YM, Z = link.ZM }, Orientation = link.Orientation })
            : (UnityPose?)null;

        internal static UnityPose Compose(UnityPose a, UnityPose b) =>
            new(a.Position + Vector3.Transform(b.Position, a.Rotation), a.Rotation * b.Rotation);

        internal static UnityPose Inverse(UnityPose pose)
        {
            var rotation = Quaternion.Conjugate(pose.Rotation);
            return new UnityPose(Vector3.Transform(-pose.Position, rotation), rotation);
        }
    }
}
