// The one place where poses with Unity's axes get the API's.
//
// Unity is left-handed: x right, y up, and cameras look along +z. Negating z gives the right-handed axes of
// WebXR, which tracking frames and anchors have in the API. Its cameras have y down and look along +z.
#nullable enable
using System;
using System.Numerics;

namespace Anchorhold
{
    internal static class Axes
    {
        private static readonly Quaternion HalfTurnAboutX = new(1, 0, 0, 0);

        public static Api.RigidTransform ToApi(UnityPose pose) =>
            new() { Position = Message(Mirrored(pose.Position)), Orientation = Message(Mirrored(pose.Rotation)) };

        public static UnityPose ToUnity(Api.RigidTransform transform)
        {
            var (p, q) = (transform.Position ?? new Api.Vector3(), transform.Orientation ?? new Api.Quaternion { W = 1 });
            var rotation = new Quaternion((float)q.X, (float)q.Y, (float)q.Z, (float)q.W);
            return new UnityPose(Mirrored(new Vector3((float)p.X, (float)p.Y, (float)p.Z)), Mirrored(rotation));
        }

        public static Api.Observation ToApi(Frame frame)
        {
            var orientation = Mirrored(frame.Pose.Rotation * frame.SensorTurn) * HalfTurnAboutX;
            return new Api.Observation
            {
                Camera = frame.Camera.ToApi(),
                TrackingFromCamera = new() { Position = Message(Mirrored(frame.Pose.Position)), Orientation = Message(orientation) },
                Gravity = Message(Vector3.Transform(-Vector3.UnitY, Quaternion.Conjugate(orientation))),
                Pixels = frame.Pixels,
                Jpeg = frame.Jpeg ?? Array.Empty<byte>(),
            };
        }

        private static Vector3 Mirrored(Vector3 p) => new(p.X, p.Y, -p.Z);

        private static Quaternion Mirrored(Quaternion q) => new(-q.X, -q.Y, q.Z, q.W);

        private static Api.Vector3 Message(Vector3 p) => new() { X = p.X, Y = p.Y, Z = p.Z };

        private static Api.Quaternion Message(Quaternion q) => new() { X = q.X, Y = q.Y, Z = q.Z, W = q.W };
    }
}
