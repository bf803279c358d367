// Camera frames with Unity's axes, and the one place where they get the API's.
//
// Unity is left-handed: x right, y up, and cameras look along +z. Negating z gives the right-handed axes of
// WebXR, which tracking frames and anchors have in the API. Its cameras have y down and look along +z.
#nullable enable
using System;
using System.Numerics;

namespace Anchorhold
{
    /// <summary>A pose in the AR session's space, in meters and with Unity's left-handed axes.</summary>
    public readonly struct UnityPose
    {
        /// <summary>Takes the components of a Transform's position and rotation as they are.</summary>
        public UnityPose(Vector3 position, Quaternion rotation) => (Position, Rotation) = (position, rotation);

        /// <summary>As Transform.position.</summary>
        public Vector3 Position { get; }

        /// <summary>As Transform.rotation.</summary>
        public Quaternion Rotation { get; }
    }

    /// <summary>A pinhole camera in pixels. (0, 0) is the top left corner of the image.</summary>
    public readonly struct Intrinsics
    {
        internal readonly int Width, Height;
        internal readonly double Fx, Fy, Cx, Cy;

        /// <summary>The image's size, the focal lengths and the principal point.</summary>
        public Intrinsics(int width, int height, double fx, double fy, double cx, double cy) =>
            (Width, Height, Fx, Fy, Cx, Cy) = (width, height, fx, fy, cx, cy);
    }

    /// <summary>One image of a tracked camera.</summary>
    public sealed class Frame
    {
        /// <param name="pixels">8-bit gray, row by row from the top, without padding. At most a megapixel; 640 x 480 is enough.</param>
        /// <param name="camera">The intrinsics of that image.</param>
        /// <param name="pose">The camera when the image was taken. Its x is the image's right, and its y the image's top.</param>
        public Frame(byte[] pixels, Intrinsics camera, UnityPose pose)
        {
            var (width, height) = (camera.Width, camera.Height);
            if (width <= 0 || pixels.Length != (long)width * height)
            {
                throw new ArgumentException($"a gray frame of {width} x {height} has {(long)width * height} bytes, not {pixels.Length}");
            }
            (Pixels, Camera, Pose) = (pixels, camera, pose);
        }

        /// <summary>The camera when the image was taken.</summary>
        public UnityPose Pose { get; }

        internal byte[] Pixels { get; }
        internal Intrinsics Camera { get; }
    }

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
            var (camera, orientation) = (frame.Camera, Mirrored(frame.Pose.Rotation) * HalfTurnAboutX);
            return new Api.Observation
            {
                Camera = new Api.Camera
                {
                    Model = "PINHOLE",
                    Width = (uint)camera.Width,
                    Height = (uint)camera.Height,
                    Params = { camera.Fx, camera.Fy, camera.Cx, camera.Cy },
                },
                TrackingFromCamera = new() { Position = Message(Mirrored(frame.Pose.Position)), Orientation = Message(orientation) },
                Gravity = Message(Vector3.Transform(-Vector3.UnitY, Quaternion.Conjugate(orientation))),
                Pixels = frame.Pixels,
            };
        }

        /// <summary>The shortest rotation that turns gravity to (0, 0, -1), which is down on Earth and in a local space.</summary>
        public static Api.Quaternion Upright(Api.Vector3 gravity)
        {
            var (x, y, z) = (gravity.X, gravity.Y, gravity.Z);
            var w = Math.Sqrt(x * x + y * y + z * z) - z;
            var norm = Math.Sqrt(x * x + y * y + w * w);
            return norm < 1e-9 ? Message(HalfTurnAboutX) : new Api.Quaternion { X = -y / norm, Y = x / norm, W = w / norm };
        }

        private static Vector3 Mirrored(Vector3 p) => new(p.X, p.Y, -p.Z);

        private static Quaternion Mirrored(Quaternion q) => new(-q.X, -q.Y, q.Z, q.W);

        private static Api.Vector3 Message(Vector3 p) => new() { X = p.X, Y = p.Y, Z = p.Z };

        private static Api.Quaternion Message(Quaternion q) => new() { X = q.X, Y = q.Y, Z = q.Z, W = q.W };
    }
}
