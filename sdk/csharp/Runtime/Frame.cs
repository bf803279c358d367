// Camera frames with Unity's axes.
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

    /// <summary>How a phone's screen is turned. The values are Unity's, so Screen.orientation can be cast.</summary>
    public enum UnityScreenOrientation
    {
        /// <summary>Upright.</summary>
        Portrait = 1,

        /// <summary>Upside down.</summary>
        PortraitUpsideDown = 2,

        /// <summary>The phone's top points left. The screen has the axes of the sensor's image.</summary>
        LandscapeLeft = 3,

        /// <summary>The phone's top points right.</summary>
        LandscapeRight = 4,
    }

    /// <summary>One image of a tracked camera. One above a megapixel is sent as <see cref="Shrink"/> returns it.</summary>
    public sealed class Frame
    {
        private readonly UnityScreenOrientation screen;

        /// <param name="pixels">8-bit gray, row by row from the top, without padding. 640 x 480 is enough.</param>
        /// <param name="camera">The intrinsics of that image.</param>
        /// <param name="pose">The camera when the image was taken. Its x is the image's right, and its y the image's top.</param>
        public Frame(byte[] pixels, Intrinsics camera, UnityPose pose) : this(pixels, camera, pose, UnityScreenOrientation.LandscapeLeft)
        {
        }

        /// <summary>A frame of a phone, whose image keeps the sensor's orientation while the camera's transform turns with the screen.</summary>
        public Frame(byte[] pixels, Intrinsics camera, UnityPose pose, UnityScreenOrientation screen)
            : this(pixels, camera.Width, camera.Height, camera, pose, screen)
        {
        }

        /// <summary>A frame whose intrinsics may be stated for another resolution.</summary>
        /// <param name="pixels">8-bit gray, row by row from the top, without padding.</param>
        /// <param name="width">The image's width.</param>
        /// <param name="height">The image's height.</param>
        /// <param name="camera">The intrinsics at any resolution of the same aspect ratio. They are scaled to the image.</param>
        /// <param name="pose">The camera when the image was taken.</param>
        /// <param name="screen">Screen.orientation if the pose turns with the screen. The default is for a pose with the image's axes.</param>
        public Frame(
            byte[] pixels, int width, int height, Intrinsics camera, UnityPose pose,
            UnityScreenOrientation screen = UnityScreenOrientation.LandscapeLeft)
        {
            if (width <= 0 || height <= 0 || pixels.Length != (long)width * height)
            {
                throw new ArgumentException($"a gray frame of {width} x {height} has {(long)width * height} bytes, not {pixels.Length}");
            }
            (Pixels, Camera, Pose, this.screen) = (pixels, camera.ScaledTo(width, height), pose, screen);
            var turn = screen switch
            {
                UnityScreenOrientation.LandscapeLeft => 0,
                UnityScreenOrientation.Portrait => -MathF.PI / 2,
                UnityScreenOrientation.LandscapeRight => MathF.PI,
                UnityScreenOrientation.PortraitUpsideDown => MathF.PI / 2,
                _ => throw new ArgumentException($"the screen's orientation is portrait or landscape (1 to 4), not {screen}"),
            };
            SensorRotation = pose.Rotation * Quaternion.CreateFromAxisAngle(Vector3.UnitZ, turn);
        }

        /// <summary>The camera when the image was taken, as it was given.</summary>
        public UnityPose Pose { get; }

        internal byte[] Pixels { get; }
        internal Intrinsics Camera { get; }

        /// <summary>The rotation whose x is the image's right, and whose y is the image's top.</summary>
        internal Quaternion SensorRotation { get; }

        /// <summary>Shrinks the image by area averaging, and the intrinsics with it. A frame that is small enough is returned as it is.</summary>
        /// <param name="longerSide">The most pixels on the image's longer side.</param>
        public Frame Shrink(int longerSide = 640)
        {
            if (longerSide <= 0) throw new ArgumentException($"longerSide must be positive, not {longerSide}");
            var scale = (double)longerSide / Math.Max(Camera.Width, Camera.Height);
            if (scale >= 1) return this;
            int Scaled(int side) => Math.Max(1, (int)(side * scale + 0.5));
            var (width, height) = (Scaled(Camera.Width), Scaled(Camera.Height));
            return new Frame(AreaAverage(width, height), width, height, Camera, Pose, screen);
        }

        /// <summary>On each axis a source pixel is as many units long as the target has pixels, and the reverse: overlaps are whole.</summary>
        private byte[] AreaAverage(int width, int height)
        {
            var (source, sourceWidth, sourceHeight) = (Pixels, Camera.Width, Camera.Height);
            var (target, columns, area) = (new byte[width * height], new long[sourceWidth], (long)source.Length);
            for (var y = 0; y < height; y++)
            {
                Array.Clear(columns, 0, sourceWidth);
                var (top, bottom) = ((long)y * sourceHeight, (y + 1L) * sourceHeight);
                for (var row = top / height; row * height < bottom; row++)
                {
                    var (weight, start) = (Math.Min(bottom, (row + 1) * height) - Math.Max(top, row * height), (int)row * sourceWidth);
                    for (var column = 0; column < sourceWidth; column++) columns[column] += weight * source[start + column];
                }
                for (var x = 0; x < width; x++)
                {
                    var (left, right, sum) = ((long)x * sourceWidth, (x + 1L) * sourceWidth, area / 2);
                    for (var column = left / width; column * width < right; column++)
                    {
                        sum += (Math.Min(right, (column + 1) * width) - Math.Max(left, column * width)) * columns[column];
                    }
                    target[y * width + x] = (byte)(sum / area);
                }
            }
            return target;
        }
    }
}
