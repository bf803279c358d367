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

    /// <summary>One image of a tracked camera. Pixels are sent at 640 a side or less, as <see cref="Shrink"/> returns them.</summary>
    public sealed class Frame
    {
        private const int ShrunkSidePx = 640;
        // What a node accepts.
        private const int JpegBytesMax = 1 << 20;
        private const int SidePxMin = 48;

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
            : this(Gray(pixels, width, height), null, camera.ScaledTo(width, height), pose, screen)
        {
        }

        private Frame(byte[] pixels, byte[]? jpeg, Intrinsics camera, UnityPose pose, UnityScreenOrientation screen)
        {
            (Pixels, Jpeg, Camera, Pose, this.screen) = (pixels, jpeg, camera, pose, screen);
            var turn = screen switch
            {
                UnityScreenOrientation.LandscapeLeft => 0,
                UnityScreenOrientation.Portrait => -MathF.PI / 2,
                UnityScreenOrientation.LandscapeRight => MathF.PI,
                UnityScreenOrientation.PortraitUpsideDown => MathF.PI / 2,
                _ => throw new ArgumentException($"the screen's orientation is portrait or landscape (1 to 4), not {screen}"),
            };
            SensorTurn = Quaternion.CreateFromAxisAngle(Vector3.UnitZ, turn);
        }

        /// <summary>The camera when the image was taken, as it was given.</summary>
        public UnityPose Pose { get; }

        /// <summary>Empty if there is a JPEG.</summary>
        internal byte[] Pixels { get; }
        internal byte[]? Jpeg { get; }
        internal Intrinsics Camera { get; }

        /// <summary>From the pose's rotation to the one whose x is the image's right, and whose y is the image's top.</summary>
        internal Quaternion SensorTurn { get; }

        /// <summary>A frame that is sent as it is.</summary>
        /// <param name="jpeg">Baseline, gray or color, and at most 1 MiB. Its EXIF orientation is ignored.</param>
        /// <param name="camera">The intrinsics of that image, with its size.</param>
        /// <param name="pose">The camera when the image was taken.</param>
        /// <param name="screen">Screen.orientation if the pose turns with the screen. The default is for a pose with the image's axes.</param>
        public static Frame FromJpeg(byte[] jpeg, Intrinsics camera, UnityPose pose, UnityScreenOrientation screen = UnityScreenOrientation.LandscapeLeft)
        {
            if (jpeg.Length < 2 || jpeg[0] != 0xff || jpeg[1] != 0xd8) throw new ArgumentException("jpeg must be the bytes of a JPEG file");
            if (jpeg.Length > JpegBytesMax) throw new ArgumentException($"jpeg must have at most {JpegBytesMax} bytes, not {jpeg.Length}");
            return new Frame(Array.Empty<byte>(), jpeg, camera, pose, screen);
        }

        /// <summary>Shrinks the image by area averaging, and the intrinsics with it. A frame that is small enough is returned as it is.</summary>
        /// <param name="longerSide">The most pixels on the image's longer side.</param>
        public Frame Shrink(int longerSide = ShrunkSidePx)
        {
            if (longerSide <= 0) throw new ArgumentException($"longerSide must be positive, not {longerSide}");
            var scale = (double)longerSide / Math.Max(Camera.Width, Camera.Height);
            if (scale >= 1) return this;
            if (Jpeg != null) throw new InvalidOperationException("a JPEG frame cannot be shrunk: shrink the image before you encode it");
            int Scaled(int side) => Math.Max(1, (int)(side * scale + 0.5));
            var (width, height) = (Scaled(Camera.Width), Scaled(Camera.Height));
            return new Frame(AreaAverage(width, height), width, height, Camera, Pose, screen);
        }

        /// <summary>As <see cref="Shrink"/>, but leaves a JPEG as it is, and no side shorter than a node accepts.</summary>
        internal Frame ShrinkToSend(int longerSide)
        {
            var least = Math.Ceiling((double)SidePxMin * Math.Max(Camera.Width, Camera.Height) / Math.Min(Camera.Width, Camera.Height));
            return Jpeg != null ? this : Shrink((int)Math.Max(longerSide, least));
        }

        /// <summary>The frame at 640 pixels a side or less, which shares no array with the app.</summary>
        internal Frame CopyToSend()
        {
            var shrunk = ShrinkToSend(ShrunkSidePx);
            return shrunk != this ? shrunk : new Frame((byte[])Pixels.Clone(), (byte[]?)Jpeg?.Clone(), Camera, Pose, screen);
        }

        internal Frame WithPose(UnityPose pose) => new(Pixels, Jpeg, Camera, pose, screen);

        private static byte[] Gray(byte[] pixels, int width, int height)
        {
            var count = (long)width * height;
            if (width > 0 && height > 0 && pixels.Length == count) return pixels;
            var hint = count > 0 && (pixels.Length == 3 * count || pixels.Length == 4 * count) ? ": convert a color image to gray, such as TextureFormat.R8" : "";
            throw new ArgumentException($"a gray frame of {width} x {height} has {count} bytes, not {pixels.Length}{hint}");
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
