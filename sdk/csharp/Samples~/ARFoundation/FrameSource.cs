using Anchorhold;
using UnityEngine;

/// <summary>
/// What SharedAnchor needs of a camera. PhoneCamera is the one for phones and tablets. For a headset, write your own, and check it with
/// Capture.Record and `anchorhold localize --session`.
/// </summary>
public abstract class FrameSource : MonoBehaviour
{
    /// <summary>The space of all poses, in meters with y up however the XR Origin is moved or scaled. Null is the world.</summary>
    public abstract Transform SessionSpace { get; }

    /// <summary>Where the camera is now. It only decides whether a frame is taken and whether tracking has jumped, so a head's pose will do.</summary>
    public abstract UnityPose Pose { get; }

    /// <summary>The latest image, with the pose of the camera that took it, at the time of that image. Null if there is none.</summary>
    public abstract Frame Take();

    public static UnityPose PoseOf(Vector3 p, Quaternion q) => new(new(p.x, p.y, p.z), new(q.x, q.y, q.z, q.w));
}
