// The parts of Unity and AR Foundation that the sample uses, written from their documented API.
// Members that are internal are the test's, and do not exist in Unity.
using System;
using System.Collections.Generic;
using Unity.Collections;
using UnityEngine.XR.ARSubsystems;
using Numerics = System.Numerics;

namespace UnityEngine
{
    public struct Vector2
    {
        public float x, y;

        public Vector2(float x, float y) => (this.x, this.y) = (x, y);
    }

    public struct Vector2Int
    {
        public int x, y;

        public Vector2Int(int x, int y) => (this.x, this.y) = (x, y);
    }

    public struct Vector3
    {
        public float x, y, z;

        public Vector3(float x, float y, float z) => (this.x, this.y, this.z) = (x, y, z);

        internal Vector3(Numerics.Vector3 p) : this(p.X, p.Y, p.Z) { }

        internal Numerics.Vector3 Value => new(x, y, z);
    }

    public struct Quaternion
    {
        public float x, y, z, w;

        public Quaternion(float x, float y, float z, float w) => (this.x, this.y, this.z, this.w) = (x, y, z, w);

        private Quaternion(Numerics.Quaternion q) : this(q.X, q.Y, q.Z, q.W) { }

        private Numerics.Quaternion Value => new(x, y, z, w);

        public static Quaternion Inverse(Quaternion rotation) => new(Numerics.Quaternion.Inverse(rotation.Value));

        public static Quaternion operator *(Quaternion left, Quaternion right) => new(left.Value * right.Value);

        public static Vector3 operator *(Quaternion rotation, Vector3 point) => new(Numerics.Vector3.Transform(point.Value, rotation.Value));
    }

    public sealed class Transform
    {
        public Transform parent { get; set; }
        public Vector3 localPosition { get; set; }
        public Quaternion localRotation { get; set; } = new(0, 0, 0, 1);
        public Vector3 localScale { get; set; } = new(1, 1, 1);
        public Vector3 position => parent?.TransformPoint(localPosition) ?? localPosition;
        public Quaternion rotation => parent == null ? localRotation : parent.rotation * localRotation;

        public Vector3 TransformPoint(Vector3 point)
        {
            var inParent = new Vector3((localRotation * new Vector3(point.Value * localScale.Value)).Value + localPosition.Value);
            return parent?.TransformPoint(inParent) ?? inParent;
        }

        public Vector3 InverseTransformPoint(Vector3 point)
        {
            var offset = new Vector3((parent?.InverseTransformPoint(point) ?? point).Value - localPosition.Value);
            return new Vector3((Quaternion.Inverse(localRotation) * offset).Value / localScale.Value);
        }

        public void SetPositionAndRotation(Vector3 position, Quaternion rotation)
        {
            localPosition = parent?.InverseTransformPoint(position) ?? position;
            localRotation = parent == null ? rotation : Quaternion.Inverse(parent.rotation) * rotation;
        }
    }

    public static class Time
    {
        public static double unscaledTimeAsDouble { get; internal set; }
    }

    public sealed class GameObject
    {
        internal static readonly List<GameObject> Anchors = new();
        internal static Transform SessionSpace;
        internal static int Refusals;

        public GameObject(string name) => this.name = name;

        public string name { get; }
        public Transform transform { get; } = new();

        /// <summary>An anchor keeps its pose in the world, and from then on moves with the XR Origin.</summary>
        public T AddComponent<T>() where T : MonoBehaviour, new()
        {
            var (position, rotation) = (transform.position, transform.rotation);
            transform.parent = SessionSpace;
            transform.SetPositionAndRotation(position, rotation);
            Anchors.Add(this);
            return new T { gameObject = this, isActiveAndEnabled = Refusals-- <= 0 };
        }
    }

    public class MonoBehaviour
    {
        public GameObject gameObject { get; internal set; } = new("");
        public Transform transform => gameObject.transform;
        public bool isActiveAndEnabled { get; internal set; } = true;

        public static void Destroy(GameObject target) => GameObject.Anchors.Remove(target);

        public static T FindAnyObjectByType<T>() where T : MonoBehaviour => XR.ARFoundation.ARSession.InScene as T;
    }

    [AttributeUsage(AttributeTargets.Field)]
    public sealed class TooltipAttribute : Attribute
    {
        public readonly string tooltip;

        public TooltipAttribute(string tooltip) => this.tooltip = tooltip;
    }

    [AttributeUsage(AttributeTargets.Field)]
    public sealed class TextAreaAttribute : Attribute { }

    [AttributeUsage(AttributeTargets.Method)]
    public sealed class BeforeRenderOrderAttribute : Attribute
    {
        public BeforeRenderOrderAttribute(int order) => this.order = order;

        public int order { get; }
    }

    public static class Application
    {
        public static event Action onBeforeRender;

        internal static void Render() => onBeforeRender?.Invoke();
    }

    public static class Debug
    {
        internal static readonly List<string> Logged = new();

        public static void LogException(Exception exception) => Logged.Add(exception.Message);
    }

    public enum ScreenOrientation { Portrait = 1, PortraitUpsideDown, LandscapeLeft, LandscapeRight, AutoRotation }

    public static class Screen
    {
        public static ScreenOrientation orientation { get; set; }
    }

    public enum TextureFormat { R8 = 63 }

    public static class ImageConversion
    {
        internal static int Encoded;

        /// <summary>Takes the rows as Texture2D.GetRawTextureData gives them: the bottom one first.</summary>
        public static byte[] EncodeArrayToJPG(Array array, Experimental.Rendering.GraphicsFormat format, uint width, uint height, uint rowBytes, int quality)
        {
            var pixels = new byte[array.Length];
            for (var row = 0; row < height; row++) Array.Copy(array, row * width, pixels, (height - 1 - row) * width, width);
            Encoded++;
            return Pillow.Encode(pixels, (int)width, (int)height, quality);
        }
    }
}

namespace UnityEngine.Experimental.Rendering
{
    public enum GraphicsFormat { R8_UNorm = 5 }
}

namespace Unity.Collections
{
    public enum Allocator { Temp = 2 }

    public readonly struct NativeArray<T> : IDisposable where T : struct
    {
        internal readonly T[] Items;

        public NativeArray(int length, Allocator allocator) => Items = new T[length];

        public T[] ToArray() => (T[])Items.Clone();

        public void Dispose() => Array.Clear(Items, 0, Items.Length);
    }
}

namespace UnityEngine.XR.ARSubsystems
{
    public enum NotTrackingReason { None, Initializing, Relocalizing, InsufficientLight, InsufficientFeatures, ExcessiveMotion, Unsupported, CameraUnavailable }

    public enum TrackingState { None, Limited, Tracking }

    public sealed class XRSessionSubsystem
    {
        public NotTrackingReason notTrackingReason { get; internal set; }
    }

    public struct XRCameraIntrinsics
    {
        public Vector2 focalLength { get; internal set; }
        public Vector2 principalPoint { get; internal set; }
        public Vector2Int resolution { get; internal set; }
    }

    public struct XRCpuImage : IDisposable
    {
        internal static int Acquired, Disposed;
        internal byte[] Gray;

        public int width { get; internal set; }
        public int height { get; internal set; }

        /// <summary>Shrinks to the nearest neighbor, and cannot enlarge.</summary>
        public void Convert(ConversionParams conversionParams, NativeArray<byte> destinationBuffer)
        {
            var size = conversionParams.outputDimensions;
            if (size.x > width || size.y > height) throw new InvalidOperationException("the output is larger than the image");
            for (var at = 0; at < size.x * size.y; at++)
            {
                destinationBuffer.Items[at] = Gray[at / size.x * height / size.y * width + at % size.x * width / size.x];
            }
        }

        public void Dispose() => Disposed++;

        public struct ConversionParams
        {
            public ConversionParams(XRCpuImage image, TextureFormat format) => outputDimensions = new(image.width, image.height);

            public Vector2Int outputDimensions { get; set; }
        }
    }
}

namespace UnityEngine.XR.ARFoundation
{
    public enum ARSessionState { None, Unsupported, CheckingAvailability, NeedsInstall, Installing, Ready, SessionInitializing, SessionTracking }

    public readonly struct ARSessionStateChangedEventArgs
    {
        public ARSessionStateChangedEventArgs(ARSessionState state) => this.state = state;

        public ARSessionState state { get; }
    }

    public sealed class ARSession : MonoBehaviour
    {
        internal static readonly ARSession InScene = new();

        public static event Action<ARSessionStateChangedEventArgs> stateChanged;

        public static ARSessionState state { get; private set; }

        public XRSessionSubsystem subsystem { get; } = new();

        /// <summary>As in AR Foundation 5 and 6, it is updated only when the state changes.</summary>
        public static NotTrackingReason notTrackingReason { get; private set; }

        internal static void Enter(ARSessionState next, NotTrackingReason reason)
        {
            InScene.subsystem.notTrackingReason = reason;
            if (state == next) return;
            (state, notTrackingReason) = (next, reason);
            stateChanged?.Invoke(new(next));
        }
    }

    public sealed class ARAnchor : MonoBehaviour
    {
        public TrackingState trackingState => isActiveAndEnabled ? TrackingState.Tracking : TrackingState.None;
    }

    public sealed class ARCameraManager : MonoBehaviour
    {
        internal XRCameraIntrinsics Lens;
        internal XRCpuImage Image;

        public bool TryGetIntrinsics(out XRCameraIntrinsics cameraIntrinsics)
        {
            cameraIntrinsics = Lens;
            return Image.Gray != null;
        }

        public bool TryAcquireLatestCpuImage(out XRCpuImage cpuImage)
        {
            cpuImage = Image;
            if (Image.Gray != null) XRCpuImage.Acquired++;
            return Image.Gray != null;
        }
    }
}
