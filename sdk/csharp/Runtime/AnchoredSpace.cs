#nullable enable
using System.Numerics;

namespace Anchorhold
{
    /// <summary>
    /// Coordinates that stay with the room when the tracker corrects itself, because they follow an anchor of the AR platform.
    /// Give captures and resolvers their poses in it. Without an anchor it equals the session's space.
    /// </summary>
    public sealed class AnchoredSpace
    {
        private UnityPose spaceFromSession = new(Vector3.Zero, Quaternion.Identity);

        /// <summary>Call it first in every frame in which the platform tracks its anchor.</summary>
        /// <param name="createdAt">Where the anchor was created, in this space.</param>
        /// <param name="inSession">Where the platform has it now, in the session's space.</param>
        public void Update(UnityPose createdAt, UnityPose inSession) => spaceFromSession = Linking.Compose(createdAt, Linking.Inverse(inSession));

        /// <summary>A pose of the session's space in this one.</summary>
        public UnityPose FromSession(UnityPose pose) => Linking.Compose(spaceFromSession, pose);

        /// <summary>The frame with its pose in this space. It shares the image.</summary>
        public Frame FromSession(Frame frame) => frame.WithPose(FromSession(frame.Pose));

        /// <summary>Where to draw a pose of this space.</summary>
        public UnityPose ToSession(UnityPose pose) => Linking.Compose(Linking.Inverse(spaceFromSession), pose);
    }
}
